//go:build linux

package install_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/strakeproject/strake/cloudconfig/install"
)

// Install the newest version of a channel on an empty disk. This needs root, so the tests only compile it.
func ExampleRun() {
	result, err := install.Run(context.Background(), install.Config{
		Device:   "/dev/sdb",
		IfEmpty:  true,
		BaseURL:  "https://updates.example.com/stable",
		Keyring:  "/etc/example/channel.gpg",
		UserData: []byte("#cloud-config\nhostname: node2\n"),
	})
	switch {
	case errors.Is(err, install.ErrNotEmpty), errors.Is(err, install.ErrInUse):
		log.Fatal("choose another disk: ", err)
	case errors.Is(err, install.ErrIncomplete):
		log.Fatal("the disk is erased, install again: ", err)
	case err != nil:
		log.Fatal("the disk is unchanged: ", err)
	}
	fmt.Println("installed", result.Version)
}
