package systemd_test

import (
	"context"
	"log"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/systemd"
)

// This program needs root and systemd. The service keeps running when it ends.
func Example() {
	ctx := context.Background()
	r, err := systemd.Open(ctx, systemd.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	f, _, err := unit.Read("hello.service", []byte("[Service]\nExecStart=/bin/sleep infinity\n"))
	if err != nil {
		log.Fatal(err)
	}
	if err := r.Load(ctx, unit.Unit{Name: "hello.service", File: f}); err != nil {
		log.Fatal(err)
	}
	if err := r.Start(ctx, "hello.service"); err != nil {
		log.Fatal(err)
	}
}
