// Command store runs a replicated store with your own certificates. It starts three members, adds a fourth one, and
// removes the first. In production, each member has a process and a machine of its own.
//
//	store ca.pem member.pem member.key
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: store CA-FILE CERT-FILE KEY-FILE")
	}
	if err := run(os.Args[1], os.Args[2], os.Args[3]); err != nil {
		log.Fatal(err)
	}
}

func run(caFile, certFile, keyFile string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	dir, err := os.MkdirTemp("", "store")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	config := func(name string) member.Config {
		return member.Config{
			Name: name, DataDir: filepath.Join(dir, name),
			PeerCertFile: certFile, PeerKeyFile: keyFile, PeerCAFile: caFile,
		}
	}

	founders, err := member.ParseCluster("a=https://127.0.0.1:23811,b=https://127.0.0.1:23812,c=https://127.0.0.1:23813")
	if err != nil {
		return err
	}
	members := map[string]*member.Member{}
	for _, founder := range founders {
		cfg := config(founder.Name)
		cfg.InitialCluster = founders
		m, err := member.Open(ctx, cfg)
		if err != nil {
			return err
		}
		defer m.Close(context.Background())
		members[founder.Name] = m
	}
	for _, m := range members {
		if err := m.WaitReady(ctx); err != nil {
			return err
		}
	}
	if _, err := members["a"].Set(ctx, "/color", "red", kv.SetOptions{}); err != nil {
		return err
	}

	cfg := config("d")
	cfg.AdvertisePeerURLs = []string{"https://127.0.0.1:23814"}
	cfg.Join = founders[1].URLs
	if _, err := members["b"].AddMember(ctx, cfg.AdvertisePeerURLs); err != nil {
		return err
	}
	d, err := member.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer d.Close(context.Background())
	if err := d.WaitReady(ctx); err != nil {
		return err
	}
	fmt.Println("d has joined; members:", len(d.Members()))

	if err := d.RemoveMember(ctx, members["a"].ID()); err != nil {
		return err
	}
	<-members["a"].Done()
	fmt.Println("a was removed:", errors.Is(members["a"].Err(), kv.ErrMemberRemoved))
	color, err := d.Get(ctx, "/color", kv.GetOptions{Quorum: true})
	if err != nil {
		return err
	}
	fmt.Println("d reads", color.Node.Value+"; members:", len(d.Members()))
	return nil
}
