// Command statemachine replicates a state of its own, a sum. It starts three members, lets a fourth join, and closes the
// first. In production, each member has a process and a machine of its own, and a certificate.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/raftserver"
)

// sum is the state. It is atomic, because the program reads it while the node applies commands.
type sum struct{ atomic.Int64 }

func (s *sum) apply(c raftstore.Command) []byte {
	n, _ := strconv.ParseInt(string(c.Data), 10, 64) // 0 for a bad command, on each member
	return fmt.Append(nil, s.Add(n))
}

func (s *sum) save(w io.Writer) error {
	_, err := fmt.Fprint(w, s.Load())
	return err
}

func (s *sum) load(r io.Reader) error {
	var n int64
	_, err := fmt.Fscan(r, &n)
	s.Store(n)
	return err
}

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	dir, err := os.MkdirTemp("", "sum")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	founders := []string{"http://127.0.0.1:23821", "http://127.0.0.1:23822", "http://127.0.0.1:23823"}
	open := func(name string, cfg raftserver.Config, s *sum) (*raftstore.Node, error) {
		cfg.Dir = filepath.Join(dir, name)
		cfg.StateMachine = raftstore.InMemory(s.apply, s.save, s.load)
		return raftserver.Open(ctx, cfg)
	}
	nodes := make([]*raftstore.Node, len(founders))
	for i, url := range founders {
		if nodes[i], err = open(strconv.Itoa(i), raftserver.Config{URL: url, Initial: founders}, new(sum)); err != nil {
			return err
		}
		defer nodes[i].Close(context.Background())
	}
	result, err := nodes[0].Propose(ctx, []byte("40"))
	if err != nil {
		return err
	}
	fmt.Println("through a founder:", string(result))

	state := new(sum)
	later, err := open("later", raftserver.Config{URL: "http://127.0.0.1:23824", Join: founders}, state)
	if err != nil {
		return err
	}
	defer later.Close(context.Background())
	if err := nodes[0].Close(ctx); err != nil {
		return err
	}
	if _, err := later.ReadBarrier(ctx); err != nil { // the local state now has all acknowledged commands
		return err
	}
	fmt.Println("the later member reads:", state.Load())
	if result, err = later.Propose(ctx, []byte("2")); err != nil {
		return err
	}
	fmt.Println("through the later member:", string(result))
	return nil
}
