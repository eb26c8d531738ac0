//go:build linux

package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/node"
)

// The README quotes this example.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	dir, units := must(os.MkdirTemp("", "node")), "../deploy/testdata"
	defer os.RemoveAll(dir)

	self := trust.Machine{Addr: netip.MustParseAddr("127.0.24.9")}
	n := must(node.Open(ctx, node.Config{Dir: dir, Self: self})) // store, scheduler, API, web page
	defer n.Close(ctx)
	check(n.Ready(ctx))

	folder := must(deploy.ReadDir(units))
	plan := must(deploy.NewPlan(ctx, n.Fleet(), folder, deploy.PlanOptions{}))
	check(plan.Apply(ctx, n.Fleet(), deploy.WaitOptions{})) // returns when all units work

	fmt.Println(must(n.Fleet().Status(ctx)).Units["web.service"].Verdict.Kind)
	// Output: working
}
