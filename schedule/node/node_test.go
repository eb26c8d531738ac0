//go:build linux

package node_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit/memory"
)

// config returns a machine at a loopback address of its own.
func config(t testing.TB, name string) node.Config {
	addr := memnet.Addr()
	return node.Config{
		Dir: t.TempDir(), Self: trust.Machine{Name: name, ID: name, Addr: addr}, Ports: node.Ports{Client: 13379, Peer: 13380, API: 13381},
		Logger: slog.New(slog.NewTextHandler(t.Output(), nil)).With("on", name),
	}
}

func limited(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// open opens a node until the test ends. A child process would stop the fake clock, so there the default
// Runner is in memory. Like the child processes, its units do not outlive the node.
func open(t testing.TB, cfg node.Config) *node.Node {
	onFakeClock := sockets.NetworkOf(t.Context()) != nil
	if onFakeClock && cfg.Runner == nil {
		cfg.Runner = memory.New()
	}
	n := must(node.Open(t.Context(), cfg))
	t.Cleanup(func() { check(n.Close(context.Background())) })
	return n
}

// start opens a node and waits for it. With a sponsor, it joins that cluster.
func start(t testing.TB, cfg node.Config, sponsor *node.Node) *node.Node {
	if sponsor != nil {
		cfg.Join = must(sponsor.Invite(t.Context(), time.Hour))
	}
	n := open(t, cfg)
	check(n.Ready(limited(t)))
	return n
}

func deployWeb(t testing.TB, n *node.Node, options string) {
	folder := must(deploy.Read(fstest.MapFS{"web.service": {Data: []byte("[Service]\nExecStart=/bin/sleep 600\n[X-Fleet]\n" + options)}}))
	check(must(deploy.NewPlan(t.Context(), n.Fleet(), folder, deploy.PlanOptions{})).Apply(limited(t), n.Fleet(), deploy.WaitOptions{Grace: time.Millisecond}))
}

// awaitStatus waits until the machines, units and problems match a regular expression.
func awaitStatus(t testing.TB, n *node.Node, want string) {
	t.Helper()
	err := wait.Until(limited(t), func() error {
		s := must(n.Status(t.Context()))
		var all []string
		for _, m := range s.Machines {
			all = append(all, m.Name+" "+m.State)
		}
		for _, u := range s.Fleet.Units {
			all = append(all, u.Name+" "+u.Verdict.On(u.Machine))
		}
		for _, p := range s.Problems {
			all = append(all, p.Message())
		}
		if got := strings.Join(all, "; "); !regexp.MustCompile("(?s)^" + want + "$").MatchString(got) {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func TestMachinesLeaveAreRemovedAndJoinAgain(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx, first := limited(t), config(t, "a")
		a := start(t, first, nil)
		deployWeb(t, a, "")
		wantError(t, a.Leave(ctx), "the last machine")
		b := start(t, config(t, "b"), a)
		check(a.Leave(ctx))
		check(a.Wait())
		_, err := node.Open(ctx, first)
		wantError(t, err, "to join again, delete "+first.Dir)
		awaitStatus(t, b, "b up; web.service is working on b")

		start(t, config(t, "a"), b)
		c := start(t, config(t, "c"), b)
		check(c.Close(ctx))
		awaitStatus(t, b, "b up; a up; c unreachable; web.service is working on b; c does not respond.*")
		if r := must(b.Remove(ctx, "c")); r.Machine.Name != "c" || r.Unconfirmed != nil {
			t.Errorf("got %+v, want a confirmed removal of c", r)
		}
		awaitStatus(t, b, "b up; a up; web.service is working on b")
		for id, m := range must(recordstore.New(b.Store(), recordstore.Config{}).Names(ctx)) {
			if m.Down {
				t.Errorf("got the name %s for %s, want none after its removal", m.Name, id)
			}
		}
	})
}

func TestNoUnitWorksOnAMachineThatDoesNotRespond(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := start(t, config(t, "a"), nil)
		start(t, config(t, "b"), a)
		c := start(t, config(t, "c"), a)
		deployWeb(t, a, "MachineID=c")
		check(c.Close(limited(t)))
		if u := must(a.Status(limited(t))).Fleet.Units; len(u) > 0 && u[0].Verdict.OK {
			t.Errorf("got the verdict %q, want none that is OK", u[0].Verdict)
		}
	})
}

func TestAMachineWithAUnitThatCannotMoveStays(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := start(t, config(t, "a"), nil)
		start(t, config(t, "b"), a)
		deployWeb(t, a, "MachineID=a")
		wantError(t, a.Leave(limited(t)), "web.service cannot move")
		awaitStatus(t, a, "a up; b up; web.service is working on a")
	})
}

func TestARestartNeedsNoQuorumAndABackupRestoresAll(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx, first, second := limited(t), config(t, "a"), config(t, "b")
		a := start(t, first, nil)
		b := start(t, second, a)
		deployWeb(t, a, "")
		must(a.Store().Set(ctx, "/color", "red", kv.SetOptions{}))
		check(wait.Until(ctx, func() error { // until then, a is a quorum by itself
			if role := must(a.Status(ctx)).Machines[1].Role; role != "member" {
				return errors.New("b is a " + role)
			}
			return nil
		}))
		check(b.Close(ctx))
		for range 2 { // at first, the last check of a is from before the loss
			s := must(a.Status(ctx))
			for _, p := range s.Problems {
				if got := p.Message() + " " + p.Advice; regexp.MustCompile("(?i)raft|join again|reaches the store").MatchString(got) {
					t.Errorf("without a quorum: got the problem %q", got)
				}
			}
		}
		check(a.Close(ctx))
		a = open(t, first)
		awaitStatus(t, a, "a up; b unreachable; this machine reaches no quorum.*")
		if got := a.Requests(ctx)[usage.AllSites].Gaps; !slices.Contains(got, usage.Gap{Machine: "b"}) {
			t.Errorf("got the gaps %v in the counts of requests, want one for b", got)
		}
		b = start(t, second, nil)
		awaitStatus(t, a, "a up; b up; web.service is working on .")

		var backup bytes.Buffer
		tool := must(node.Connect(second))
		defer tool.Close()
		check(tool.Backup(ctx, &backup))
		third, key := config(t, "c"), node.RestoreOptions{Key: b.Identity().Secret()}
		wantError(t, node.Restore(ctx, third, bytes.NewReader(backup.Bytes()[:backup.Len()/2]), key), "read the backup")
		wantError(t, node.Restore(ctx, first, bytes.NewReader(backup.Bytes()), key), "needs an empty directory")
		check(node.Restore(ctx, third, &backup, key))
		c := start(t, third, nil)
		if s := must(c.Status(ctx)); s.Fleet.Units[0].Verdict.OK && s.Fleet.Units[0].Machine != "c" {
			t.Errorf("right after the restore, the unit %s", s.Fleet.Units[0].Verdict.On(s.Fleet.Units[0].Machine))
		}
		awaitStatus(t, c, "c up; web.service is working on c")
		if got := must(c.Store().Get(ctx, "/color", kv.GetOptions{})).Node.Value; got != "red" {
			t.Errorf("got %q, want red", got)
		}
	})
}

func TestABadConfigSpendsNoInviteAndHarmsNoNode(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		first, second := config(t, "a"), config(t, "b")
		a := start(t, first, nil)
		second.Join = must(a.Invite(t.Context(), time.Hour))
		for want, change := range map[string]func(*node.Config){
			"Dir is missing":         func(c *node.Config) { c.Dir = "" },
			"TTL is less":            func(c *node.Config) { c.TTL = 10 },
			"unknown backend":        func(c *node.Config) { c.Network = &node.NetworkConfig{Backend: "vxlna"} },
			"malformed token":        func(c *node.Config) { c.Join.Token = "" },
			"needs this port":        func(c *node.Config) { c.Self.Addr = first.Self.Addr },
			"choose another name":    func(c *node.Config) { c.Self.Name = "a" },
			"to another machine":     func(c *node.Config) { c.Dir = first.Dir },
			"address already in use": func(c *node.Config) { *c = first },
		} {
			cfg := second
			change(&cfg)
			_, err := node.Open(t.Context(), cfg)
			wantError(t, err, want)
		}
		start(t, second, nil)
		awaitStatus(t, a, "a up; b up")
		_, err := a.Upgrade(limited(t), []byte("program"), node.UpgradeOptions{})
		wantError(t, err, "takes no upgrades")
	})
}

func TestDNSGatewayAndSocketNeedNoRoot(t *testing.T) {
	t.Parallel()
	ctx, cfg := limited(t), config(t, "a")
	cfg.DNS = &node.DNSConfig{Listen: netip.AddrPortFrom(cfg.Self.Addr, 13353)}
	cfg.Gateway, cfg.Socket = &node.GatewayConfig{Users: []uint32{uint32(os.Geteuid())}}, cfg.Dir+"/sock"
	deployWeb(t, start(t, cfg, nil), "")
	resolver := net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (net.Conn, error) {
		return net.Dial(network, cfg.DNS.Listen.String())
	}}
	gateway := must(client.New(client.Config{Endpoints: []string{"http://127.0.0.1:13379"}}))
	socket := must(api.NewClient(api.ClientConfig{Endpoint: "unix://" + cfg.Socket}))
	got := fmt.Sprint(must(resolver.LookupHost(ctx, "web.strake.internal.")), must(gateway.Set(ctx, "/a", "1", kv.SetOptions{})).Node.Key, len(must(socket.Units(ctx))))
	if want := fmt.Sprint([]netip.Addr{cfg.Self.Addr}, "/a", 1); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
