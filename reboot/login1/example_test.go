//go:build linux

package login1_test

import (
	"context"
	"errors"
	"log"
	"time"

	"github.com/strakeproject/strake/reboot/login1"
)

// Give the users five minutes to log out, and reboot. It needs root.
func ExampleMachine() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
	defer cancel()
	machine := login1.Machine{Delay: 5 * time.Minute}
	if err := machine.Announce(ctx); err != nil {
		log.Fatal(err)
	}
	switch err := machine.Reboot(ctx); {
	case errors.Is(err, login1.ErrInhibited):
		log.Print("a program blocks the reboot; try again later")
	case err != nil:
		log.Fatal(err)
	}
}

// Finish some work before the machine shuts down.
func ExampleDelayShutdown() {
	err := login1.DelayShutdown(context.Background(), "hand over the open requests", func(_ context.Context, isStopping bool) {
		log.Print("accepting requests: ", !isStopping)
	})
	log.Print(err)
}
