package raftserver_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/raftserver"
)

// A cluster of one member. Its state is a sum.
func Example() {
	ctx, url := context.Background(), "http://127.0.0.1:23831"
	founders := []string{url}
	var certFile, keyFile, caFile string // between machines, set these, and use https
	dir, err := os.MkdirTemp("", "sum")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	sum := 0
	apply := func(c raftstore.Command) []byte {
		n, _ := strconv.Atoi(string(c.Data)) // 0 for a bad command, on each member
		sum += n
		return fmt.Append(nil, sum)
	}
	save := func(w io.Writer) error { _, err := fmt.Fprint(w, sum); return err }
	load := func(r io.Reader) error { _, err := fmt.Fscan(r, &sum); return err }
	node, err := raftserver.Open(ctx, raftserver.Config{
		Dir:          dir,
		URL:          url,
		Initial:      founders,
		CertFile:     certFile,
		KeyFile:      keyFile,
		CAFile:       caFile,
		StateMachine: raftstore.InMemory(apply, save, load),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)
	result, err := node.Propose(ctx, []byte("40"))
	fmt.Println(string(result), err)
	// Output: 40 <nil>
}
