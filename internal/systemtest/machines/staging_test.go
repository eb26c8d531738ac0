//go:build linux

package machines_test

import (
	"testing"

	"github.com/strakeproject/strake/internal/lab/netlab"
)

func TestARestoreWithinOnePoolSharesTheBlocksOfItsSource(t *testing.T) {
	t.Parallel()
	r := bootRented(t, "", []netlab.Access{netlab.Public}, withLoopDevices, withImages(t))
	m := r.machines[0]
	run(t, m, "/root/strake up")
	for _, project := range []string{"shop", "staging"} {
		write(t, m, "/root/"+project+"/compose.yaml", `
services:
  db: {image: localhost/python, restart: always, init: true, command: [sleep, infinity], volumes: ["rows:/rows", "./files:/files"]}
volumes: {rows: {}}`)
	}
	transcript(t, m, `
$ podman load -q </images/python.tar && fleetctl apply shop && fleetctl apply staging
$ podman exec shop-db-1 sh -c 'head -c 50M /dev/urandom >/rows/table; echo shop >/files/name' && podman exec staging-db-1 touch /rows/own
$ fleetctl application restore staging --from shop --yes
$ podman exec staging-db-1 sh -c 'ls /rows; cat /files/name; echo staging >/files/name'; podman exec shop-db-1 cat /files/name
\Atable\nshop\nshop$
$ btrfs filesystem du -s --raw $(podman volume inspect -f '{{.Mountpoint}}' staging_rows)/table
^ *52428800 +0 +52428800 
$ fleetctl application destroy --data --yes shop && fleetctl restart staging-db && podman exec staging-db-1 sh -c 'wc -c </rows/table; cat /files/name'
^52428800\nstaging$
$ eventually strake status
^Everything runs as desired`)
}
