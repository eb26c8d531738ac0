package raftstore_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// A counter with one member. The state is a number, and the three functions of InMemory add to
// it, save it and load it.
func Example() {
	ctx := context.Background()
	dir, _ := os.MkdirTemp("", "counter")
	defer os.RemoveAll(dir)

	sum := 0
	apply := func(c raftstore.Command) []byte {
		n, _ := strconv.Atoi(string(c.Data)) // 0 for invalid input, on every member
		sum += n
		return fmt.Append(nil, sum)
	}
	save := func(w io.Writer) error { _, err := fmt.Fprint(w, sum); return err }
	load := func(r io.Reader) error { _, err := fmt.Fscan(r, &sum); return err }

	transport := httppeer.New(httppeer.Config{})
	peers, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer peers.Close()
	go http.Serve(peers, transport)
	log, err := seglog.Open(ctx, seglog.Config{Dir: filepath.Join(dir, "log")})
	if err != nil {
		fmt.Println(err)
		return
	}
	members := []raftstore.InitialMember{{Name: "a", URLs: []string{"http://" + peers.Addr().String()}}}
	node, err := raftstore.Open(ctx, raftstore.Config{
		Dir: dir, Name: "a", Initial: members,
		StateMachine: raftstore.InMemory(apply, save, load), Log: log, Transport: transport,
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer node.Close(ctx)
	result, err := node.Propose(ctx, []byte("40"))
	fmt.Println(string(result), err)
	result, err = node.Propose(ctx, []byte("2"))
	fmt.Println(string(result), err)
	// Output:
	// 40 <nil>
	// 42 <nil>
}

// Back up a running member, and start a new cluster from the backup.
func ExampleNode_Backup() {
	ctx, dir := context.Background(), must(os.MkdirTemp("", "counter"))
	defer os.RemoveAll(dir)
	// Open and Restore close the state machine and the log, so each call needs new ones.
	config := func(name string) raftstore.Config {
		count, urls := 0, []string{"http://" + name + ".example:2380"}
		apply := func(raftstore.Command) []byte { count++; return fmt.Append(nil, count) }
		save := func(w io.Writer) error { _, err := fmt.Fprint(w, count); return err }
		load := func(r io.Reader) error { _, err := fmt.Fscan(r, &count); return err }
		return raftstore.Config{
			Dir: filepath.Join(dir, name), Name: name, URLs: urls, Initial: []raftstore.InitialMember{{Name: name, URLs: urls}},
			StateMachine: raftstore.InMemory(apply, save, load),
			Log:          must(seglog.Open(ctx, seglog.Config{Dir: filepath.Join(dir, name, "log")})),
			Transport:    httppeer.New(httppeer.Config{}), // a member without peers need not serve it
		}
	}

	old := must(raftstore.Open(ctx, config("old")))
	defer old.Close(ctx)
	fmt.Println("old:", string(must(old.Propose(ctx, []byte("count")))))
	var backup bytes.Buffer
	must(old.Backup(ctx, &backup))

	if err := raftstore.Restore(ctx, &backup, config("new")); err != nil {
		fmt.Println(err)
		return
	}
	restored := must(raftstore.Open(ctx, config("new")))
	defer restored.Close(ctx)
	fmt.Println("new:", string(must(restored.Propose(ctx, []byte("count")))))
	// Output:
	// old: 1
	// new: 2
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
