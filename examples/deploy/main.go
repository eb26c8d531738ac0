// Command deploy makes the cluster run the units of the current folder, and waits until they work.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
)

func main() {
	ctx := context.Background()
	client := must(api.NewClient(api.ClientConfig{Endpoint: os.Getenv("FLEETCTL_ENDPOINT")}))
	folder := must(deploy.Read(os.DirFS(".")))
	plan := must(deploy.NewPlan(ctx, client, folder, deploy.PlanOptions{}))
	fmt.Println("changes:", plan.Changes, "warnings:", folder.Warnings, plan.Warnings)
	must(plan, plan.Apply(ctx, client, deploy.WaitOptions{}))
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
