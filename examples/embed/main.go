//go:build linux

// Command embed runs three nodes in one process. They join by token, deploy a folder, lose the node
// that has the unit, and recover. It needs no root, and also runs when you copy it into your module.
package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/node"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	dir := must(os.MkdirTemp("", "embed"))
	defer os.RemoveAll(dir)

	nodes, invite := map[string]*node.Node{}, node.Invite{} // without an invite, a node starts a cluster
	for i, name := range []string{"a", "b", "c"} {
		self := trust.Machine{Name: name, ID: name, Addr: netip.AddrFrom4([4]byte{127, 0, 24, byte(1 + i)})}
		n := must(node.Open(ctx, node.Config{Dir: dir + "/" + name, Self: self, Join: invite, TTL: 3 * time.Second}))
		defer n.Close(ctx)
		check(n.Ready(ctx))
		nodes[name], invite = n, must(n.Invite(ctx, time.Minute))
		fmt.Println(name, "is ready")
	}

	files := fstest.MapFS{"web.service": {Data: []byte("[Service]\nExecStart=/bin/sleep 600\n")}} // or an embed.FS
	fleet := nodes["a"].Fleet()
	plan := must(deploy.NewPlan(ctx, fleet, must(deploy.Read(files)), deploy.PlanOptions{Application: "web"}))
	check(plan.Apply(ctx, fleet, deploy.WaitOptions{Grace: time.Second}))
	web := must(fleet.Status(ctx)).Units["web.service"].Verdict
	lost := web.Machine
	fmt.Println("web.service", web.On(lost)+", which now goes down")

	check(nodes[lost].Close(ctx))
	fleet = nodes[map[string]string{"a": "b", "b": "c", "c": "a"}[lost]].Fleet()
	for ; !web.OK || web.Machine == lost; time.Sleep(200 * time.Millisecond) {
		check(ctx.Err())
		status, _ := fleet.Status(ctx) // may fail during an election
		web = status.Units["web.service"].Verdict
	}
	fmt.Println("web.service", web.On(web.Machine))
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
