//go:build linux

package store_test

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/member"
)

// asMember is an environment variable. If it is set, the test binary runs a member with the
// arguments of cmd/etcd. The value is a duration: the wall clock of the member is ahead by this
// time until SIGUSR1 corrects it.
const asMember = "STRAKE_TEST_CLOCK_AHEAD"

func runMember(clock string, args []string) error {
	flags := make(map[string]string)
	for flag := range slices.Chunk(args, 2) {
		flags[strings.TrimPrefix(flag[0], "--")] = flag[1]
	}
	initial, err := member.ParseCluster(flags["initial-cluster"])
	if err != nil {
		return err
	}
	offset, err := time.ParseDuration(clock)
	if err != nil {
		return err
	}
	var ahead atomic.Int64
	ahead.Store(int64(offset))
	corrected := make(chan os.Signal, 1)
	signal.Notify(corrected, syscall.SIGUSR1)
	go func() {
		<-corrected
		ahead.Store(0)
	}()
	ctx := context.Background()
	peers, err := member.Listen(ctx, []string{flags["listen-peer-urls"]})
	if err != nil {
		return err
	}
	clients, err := member.Listen(ctx, []string{flags["listen-client-urls"]})
	if err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	m, err := member.Open(ctx, member.Config{
		Name: flags["name"], DataDir: flags["data-dir"], InitialCluster: initial,
		PeerListeners: peers, AdvertisePeerURLs: []string{flags["initial-advertise-peer-urls"]},
		HeartbeatInterval: heartbeat, ElectionTimeout: election, Logger: log,
		Now: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) },
	})
	if err != nil {
		return err
	}
	api := httpapi.New(httpapi.Config{Store: m, Logger: log})
	return api.Serve(ctx, clients[0])
}

// A member whose wall clock is twelve years ahead becomes the leader. Then its clock is
// corrected, and it stops. No key may expire early or late.
func TestTheKeySpaceKeepsTimeWithAWrongClock(t *testing.T) {
	scenario(t)
	c := newKeyCluster(t)
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	wrong := c.machines[0]
	c.command = func(m *machine, args []string) *exec.Cmd {
		cmd := c.etcdCommand(m, args)
		if m == wrong {
			cmd.Path, cmd.Env = exe, append(os.Environ(), asMember+"="+(12*365*24*time.Hour).String())
		}
		return cmd
	}
	c.restart(wrong)
	w := c.startKeys(0)
	leader, _ := c.leader()
	for leader != wrong {
		c.restart(leader)
		w.progress(3, leader)
		leader, _ = c.leader()
	}
	w.awaitExpiries(5)
	c.signal(wrong, syscall.SIGUSR1)
	w.awaitExpiries(5)
	c.kill(wrong)
	w.awaitExpiries(5)
	c.restart(wrong)
	w.progress(3, wrong)
	w.check()
}
