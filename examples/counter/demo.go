package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// demo runs three members in one process, on the loopback interface.
type demo struct {
	Exit bool `help:"Exit after the demo instead of serving clients."`
}

var names = []string{"a", "b", "c"}

func (d *demo) run(ctx context.Context, out io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "counter-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	c := &cluster{members: make(map[string]*member), configs: make(map[string]memberConfig)}
	defer func() { err = errors.Join(err, c.stop()) }()
	if err := c.start(ctx, dir); err != nil {
		return err
	}
	if err := c.show(ctx, out); err != nil {
		return err
	}
	if d.Exit {
		return nil
	}
	return c.serve(ctx, out)
}

// cluster has the members of the demo by name.
type cluster struct {
	members map[string]*member
	configs map[string]memberConfig
}

// start starts all members with the same initial list.
func (c *cluster) start(ctx context.Context, dir string) error {
	initial := make(map[string]string)
	// The kernel gives out no port in this range, so the port of a stopped member stays free.
	for port := 17380; len(initial) < len(names); port++ {
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if errors.Is(err, syscall.EADDRINUSE) {
			continue
		} else if err != nil {
			return err
		}
		name := names[len(initial)]
		initial[name] = "http://" + l.Addr().String()
		c.configs[name] = memberConfig{Name: name, Dir: filepath.Join(dir, name), PeerURL: initial[name], Initial: initial}
		l.Close()
	}
	for _, name := range names {
		if err := c.open(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) open(ctx context.Context, name string) error {
	m, err := openMember(ctx, c.configs[name], slog.New(slog.DiscardHandler))
	if err != nil {
		return fmt.Errorf("member %s: %w", name, err)
	}
	c.members[name] = m
	return nil
}

// show writes a register, stops the leader, and writes the register again on another member. Then
// it starts the old leader again and reads the register there.
func (c *cluster) show(ctx context.Context, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	r, err := c.members["a"].do(ctx, command{Op: "add", Name: "visits", Value: 40})
	if err != nil {
		return err
	}
	leader := c.leader()
	fmt.Fprintf(out, "three members, %s leads; added 40 through a: %d\n", leader, r.Value)

	if err := c.members[leader].stop(ctx); err != nil {
		return err
	}
	delete(c.members, leader)
	other := names[0]
	if other == leader {
		other = names[1]
	}
	if r, err = c.members[other].do(ctx, command{Op: "add", Name: "visits", Value: 2}); err != nil {
		return err
	}
	fmt.Fprintf(out, "%s stopped; added 2 through %s: %d\n", leader, other, r.Value)

	if err := c.open(ctx, leader); err != nil {
		return err
	}
	value, err := c.members[leader].read(ctx, "visits")
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "%s started again; read through it: %d\n", leader, value)
	return nil
}

// leader returns the name of the leader, as known by the first member.
func (c *cluster) leader() string {
	id := c.members[names[0]].node.Status().Leader
	for name, m := range c.members {
		if m.node.Status().ID == id {
			return name
		}
	}
	return names[0]
}

// serve serves an HTTP API for each member until ctx ends.
func (c *cluster) serve(ctx context.Context, out io.Writer) error {
	fmt.Fprintln(out, "\nserving until interrupted:")
	for _, name := range names {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		server := &http.Server{Handler: newAPI(c.members[name]), ReadHeaderTimeout: 10 * time.Second}
		defer server.Close()
		c.members[name].tasks.Go(func() { _ = server.Serve(l) }) // ends with the demo
		fmt.Fprintf(out, "  curl -X POST 'http://%s/registers/visits?add=1'    # through %s\n", l.Addr(), name)
	}
	<-ctx.Done()
	return nil
}

func (c *cluster) stop() error {
	var errs []error
	for _, m := range c.members {
		ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
		errs = append(errs, m.stop(ctx))
		cancel()
	}
	return errors.Join(errs...)
}
