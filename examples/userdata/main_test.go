package main

import (
	"fmt"
	"os"
)

func Example() {
	os.Args = []string{"userdata"}
	main()
	fmt.Println(check("old.yaml", []byte("#cloud-config\nhost_name: web1\nwrite_files:\n- path: /opt/tool\n  permissions: '4755'\n")))
	// Output:
	// #cloud-config
	// hostname: web1
	// write_files:
	//   - path: /srv/www/index.html
	//     content: |
	//       This is web1.
	// coreos:
	//   units:
	//     - name: nginx.service
	//       enable: true
	//       command: start
	// old.yaml:2: warning: unrecognized key "host_name"
	//   did you mean "hostname"?
	// old.yaml:5: warning: write_files[0].permissions: the file gets the mode 0755, without set-uid, set-gid and sticky bits: run chmod in a unit or in runcmd
	// false
}
