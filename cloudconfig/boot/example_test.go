package boot_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/cloudconfig/boot"
)

// This example configures an image in a directory. Without Root, Run configures this machine.
func Example() {
	ctx := context.Background()
	image, err := os.MkdirTemp("", "image")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(image)
	file := filepath.Join(image, "user-data")
	if err := os.WriteFile(file, []byte("#cloud-config\nhostname: web1\n"), 0o644); err != nil {
		log.Fatal(err)
	}

	outcome, err := boot.Run(ctx, boot.Config{From: boot.Sources{File: file}, Root: image})
	if err != nil {
		log.Fatal(err)
	}

	hostname, err := os.ReadFile(filepath.Join(image, "etc/hostname"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("host name from %s: %s", outcome.Source, hostname)
	// Output: host name from local-file: web1
}
