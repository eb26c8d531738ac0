//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/internal/lab/machinelab"
)

type cli struct {
	Machines int    `short:"n" default:"3" help:"Number of machines. Three of them become members of etcd."`
	TLS      bool   `help:"Require certificates for etcd and fleet."`
	Root     string `env:"STRAKE_LAB_ROOT" type:"existingdir" help:"Directory from examples/lab/debian-root, for containers. Default: the files of this host."`
	Exit     bool   `help:"Exit when the cluster has formed."`
}

func main() {
	var c cli
	kong.Parse(&c, kong.Description("Boot a cluster of systemd machines on this host.")).FatalIfErrorf(c.run())
}

func (c *cli) run() error {
	if c.Machines < 1 {
		return errors.New("--machines must be at least 1")
	}
	if err := machinelab.Available(); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	tree, err := os.MkdirTemp("", "strake-tree-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tree)
	fmt.Println("building the programs")
	if err := machinelab.Install(ctx, tree); err != nil {
		return err
	}

	start := time.Now()
	booting, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	cluster, err := machinelab.OpenCluster(booting, machinelab.ClusterConfig{
		Members: min(c.Machines, 3), Root: c.Root, Tree: tree, TLS: c.TLS, Progress: os.Stdout,
	})
	if err != nil {
		return err
	}
	defer cluster.Close()
	if err := cluster.Add(booting, c.Machines); err != nil {
		return err
	}
	fmt.Printf("the cluster has formed in %.1f s\n", time.Since(start).Seconds())

	for _, command := range []string{"etcdctl member list", "fleetctl list-machines", "flanneld leases", "locksmithctl status"} {
		out, err := cluster.Machines[0].Run(ctx, "", "sh", "-c", command)
		if err != nil {
			return err
		}
		fmt.Printf("\ncore1 # %s\n%s", command, out)
	}
	if c.Exit {
		return nil
	}
	fmt.Println("\nOpen a shell from another terminal. Ctrl-C here removes the machines.")
	// A machine has a new process ID after each reboot.
	for shown := map[int]int{}; ; {
		for i, m := range cluster.Machines {
			if pid, err := m.PID(); err == nil && pid != shown[i] {
				shown[i] = pid
				fmt.Printf("core%d: sudo nsenter --all --target %d bash --login\n", i+1, pid)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(time.Second):
		}
	}
}
