package updateengine_test

import (
	"context"
	"fmt"
	"log"

	"github.com/strakeproject/strake/reboot/updateengine"
)

// Install an update now, and show its progress. It needs update_engine on the system bus.
func ExampleConn_Update() {
	ctx := context.Background()
	conn, err := updateengine.Dial(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()

	updated, err := conn.Update(ctx, func(s updateengine.Status) {
		fmt.Printf("%s %.0f%%\n", s.CurrentOperation, 100*s.Progress)
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("needs a reboot:", updated)
}

// Wait until update_engine has installed an update.
func ExampleClient() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	client := updateengine.New(updateengine.Config{})
	ended := make(chan error, 1)
	go func() { ended <- client.Run(ctx) }()

	for client.NeedsReboot(ctx) != nil {
		select {
		case <-client.Changed():
		case err := <-ended:
			log.Fatal(err)
		}
	}
	fmt.Println("the machine needs a reboot")
}
