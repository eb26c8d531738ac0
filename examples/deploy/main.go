// Command deploy makes the cluster run the units or the Compose project of the current folder, and waits until
// they work. It makes the same plan as "fleetctl apply". Copy it together with deploy_test.go.
//
//	deploy [-n] [-prune] [-compose=true|false]
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
)

type options struct {
	dryRun  bool
	prune   bool
	compose *bool
}

func main() {
	var o options
	flags := flag.NewFlagSet("deploy", flag.ExitOnError)
	flags.BoolVar(&o.dryRun, "n", false, "print the changes, but do not make them")
	flags.BoolVar(&o.prune, "prune", false, "destroy the units of the application that the folder lacks")
	flags.BoolFunc("compose", "include the Compose file, even beside unit files", func(text string) error {
		include, err := strconv.ParseBool(text)
		o.compose = &include
		return err
	})
	_ = flags.Parse(os.Args[1:]) // exits after an error
	client, err := connect()
	if err != nil {
		log.Fatal(err)
	}
	if err := run(context.Background(), client, ".", o); err != nil {
		log.Fatal(err)
	}
}

// connect uses the variables of fleetctl. Without them, it reaches the socket of this machine.
func connect() (*api.Client, error) {
	token := os.Getenv("FLEETCTL_TOKEN")
	if path := os.Getenv("FLEETCTL_TOKEN_FILE"); path != "" {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		token = string(text)
	}
	return api.NewClient(api.ClientConfig{Endpoint: os.Getenv("FLEETCTL_ENDPOINT"), Token: strings.TrimSpace(token)})
}

func run(ctx context.Context, client *api.Client, path string, o options) error {
	dir, err := appdir.Read(ctx, path, appdir.Options{Compose: o.compose})
	if err != nil {
		return err
	}
	plan, err := deploy.NewPlan(ctx, client, dir.Folder, deploy.PlanOptions{Prune: o.prune})
	if err != nil {
		return err
	}
	fmt.Println("changes:", plan.Changes, "warnings:", dir.Warnings, plan.Warnings)
	if o.dryRun {
		return nil
	}
	return plan.Apply(ctx, client, deploy.WaitOptions{})
}
