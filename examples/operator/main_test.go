//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/process"
)

// The operator follows a fleetd that runs its units as child processes.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	dir := must(os.MkdirTemp("", "operator"))
	defer os.RemoveAll(dir)
	runner := must(process.Open(ctx, process.Config{}))
	defer runner.Close(ctx)
	f := must(fleet.Open(ctx, fleet.Config{Registry: registry.New(memory.New(), registry.Config{}), Runner: runner, Machine: registry.Machine{ID: "m1"}}))
	defer f.Close()
	go f.Run(ctx, must(fleet.ListenSocket(dir+"/fleet.sock")))
	<-f.Joined()

	client := must(api.NewClient(api.ClientConfig{Endpoint: "unix://" + dir + "/fleet.sock"}))
	template := &fstest.MapFile{Data: []byte("[Service]\nExecStart=/bin/sleep 600\n")}
	folder := must(deploy.Read(fstest.MapFS{"web@.service": template, "worker@.service": template}))
	must(0, must(deploy.NewPlan(ctx, client, folder, deploy.PlanOptions{})).Apply(ctx, client, deploy.WaitOptions{}))
	os.Args = []string{"operator", "unix://" + dir + "/fleet.sock"}
	go main()

	for _, webs := range []int{2, 1} {
		plan := must(deploy.NewScalePlan(ctx, client, deploy.Scale{Template: "web", Instances: webs}))
		must(0, plan.Apply(ctx, client, deploy.WaitOptions{Grace: time.Millisecond}))
		must(0, client.WaitForStatus(ctx, 0, func(s api.Status) bool {
			_, hasSecond := s.Units["worker@2.service"]
			return hasSecond == (webs == 2) && s.Units[fmt.Sprintf("worker@%d.service", webs)].Verdict.Kind == record.Working
		}))
		fmt.Println("workers:", webs)
	}
	// Output:
	// workers: 2
	// workers: 1
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
