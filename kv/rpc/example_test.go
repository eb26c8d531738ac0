package rpc_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/rpc"
)

func Example() {
	dir := must(os.MkdirTemp("", "member"))
	defer os.RemoveAll(dir)
	ctx, stop := context.WithCancel(context.Background())
	m := must(member.Open(ctx, member.Config{DataDir: dir}))
	defer m.Close(context.Background())
	must(0, m.WaitLevel(ctx, kv.V3Level))

	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go func() {
		defer stop()
		resp := must(http.Post("http://"+listener.Addr().String()+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"YQ=="}`)))
		defer resp.Body.Close()
		fmt.Println(resp.Status, m.V3().Revision())
	}()
	v3 := rpc.New(rpc.Config{Member: m})
	defer v3.Close()
	err := httpapi.Serve(ctx, httpapi.Config{Store: m, V3: v3}, listener)
	fmt.Println(err)
	// Output:
	// 200 OK 2
	// <nil>
}
