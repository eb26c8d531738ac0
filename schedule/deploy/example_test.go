package deploy_test

import (
	"fmt"
	"testing/fstest"

	"github.com/strakeproject/strake/schedule/deploy"
)

func ExampleRead() {
	folder, err := deploy.Read(fstest.MapFS{ // or os.DirFS
		"backup.timer":   {Data: []byte("[Timer]\nOnCalendar=daily\nPersistnt=yes\n")},
		"backup.service": {Data: []byte("[Service]\nType=oneshot\nExecStart=/usr/bin/backup\n")},
	})
	for _, u := range folder.Units {
		fmt.Println(u.Name, u.DesiredState)
	}
	fmt.Println(folder.Warnings, err)
	// Output:
	// backup.service loaded
	// backup.timer launched
	// [backup.timer: line 3: unknown key "Persistnt" in [Timer], did you mean "Persistent"?] <nil>
}
