//go:build linux

package node_test

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	dir := must(os.MkdirTemp("", "node"))
	defer os.RemoveAll(dir)
	a := trust.Machine{Name: "a", Addr: netip.MustParseAddr("127.0.25.1")}
	b := trust.Machine{Name: "b", Addr: netip.MustParseAddr("127.0.25.2")}

	first := must(node.Open(ctx, node.Config{Dir: dir + "/a", Self: a}))
	defer first.Close(ctx)
	check(first.Ready(ctx))

	invite := must(first.Invite(ctx, time.Hour)) // send it to the next machine
	second := must(node.Open(ctx, node.Config{Dir: dir + "/b", Self: b, Join: invite}))
	defer second.Close(ctx)
	check(second.Ready(ctx))

	must(first.Store().Set(ctx, "/color", "red", kv.SetOptions{}))
	fmt.Println(must(second.Store().Get(ctx, "/color", kv.GetOptions{})).Node.Value)
	for _, m := range must(second.Status(ctx)).Machines {
		fmt.Println(m.Name, m.State, m.Role)
	}
	// Output:
	// red
	// a up member
	// b up member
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
