package member_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/certtest"
	"github.com/strakeproject/strake/internal/testing/porttest"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/raftstore"
)

// withCertificate returns a member on a free port, with a certificate for a host.
func withCertificate(t *testing.T, ca *certtest.Authority, name, host string) member.Config {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	cfg := member.Config{Name: name, DataDir: t.TempDir(), PeerCAFile: ca.File(), PeerListeners: []net.Listener{l}}
	cfg.AdvertisePeerURLs = []string{"https://" + l.Addr().String()}
	cfg.PeerCertFile, cfg.PeerKeyFile = ca.Issue(t, name+"-"+host, host)
	return cfg
}

func TestTheSampleListensAtItsOwnURL(t *testing.T) {
	ctx, dir, ca := t.Context(), t.TempDir(), certtest.New(t)
	free := porttest.Listen(t, "127.0.0.1:0")
	addr := free.Addr().(*net.TCPAddr)
	free.Close()
	list, caFile := "a=https://"+addr.String(), ca.File()
	certFile, keyFile := ca.Issue(t, "a", addr.IP.String())

	cluster, err := member.ParseCluster(list)
	check(err)
	m, err := member.Open(ctx, member.Config{
		Name: "a", DataDir: dir, InitialCluster: cluster,
		PeerCertFile: certFile, PeerKeyFile: keyFile, PeerCAFile: caFile,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close(ctx)
	err = m.WaitReady(ctx)
	check(err)
	_, err = m.Set(ctx, "/greeting", "hello", kv.SetOptions{})
	if err = errors.Join(err, certtest.Handshake("https://"+addr.String(), ca.Client(t, "peer"))); err != nil {
		t.Error(err)
	}
}

func TestAWrongCertificateIsTheReasonOfEachWait(t *testing.T) {
	ca := certtest.New(t)
	for want, b := range map[string]member.Config{
		"valid for 10.0.0.9, not 127.0.0.1": withCertificate(t, ca, "b", "10.0.0.9"),
		"unknown authority":                 withCertificate(t, certtest.New(t), "b", "127.0.0.1"),
	} {
		a := withCertificate(t, ca, "a", "127.0.0.1")
		a.InitialCluster = []raftstore.InitialMember{{Name: "a", URLs: a.AdvertisePeerURLs}, {Name: "b", URLs: b.AdvertisePeerURLs}}
		b.InitialCluster = a.InitialCluster
		other := must(member.Open(t.Context(), b))
		defer other.Close(context.Background())
		m := must(member.Open(t.Context(), a))
		defer m.Close(context.Background())
		set := func(ctx context.Context) error { _, err := m.Set(ctx, "/a", "", kv.SetOptions{}); return err }
		get := func(ctx context.Context) error { _, err := m.Get(ctx, "/a", kv.GetOptions{}); return err }
		for name, call := range map[string]func(context.Context) error{"WaitReady": m.WaitReady, "CheckHealth": m.CheckHealth, "Set": set, "Get": get} {
			var err error
			for tries := 0; tries < 200 && !strings.Contains(fmt.Sprint(err), want); tries++ {
				ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
				err = call(ctx)
				cancel()
			}
			if !errors.Is(err, raftstore.ErrNoLeader) || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want ErrNoLeader with %q", name, err, want)
			}
		}
	}
}

func TestAJoinNeedsAddMemberAndEndsWithAVote(t *testing.T) {
	ctx, ca := t.Context(), certtest.New(t)
	a, b := withCertificate(t, ca, "a", "127.0.0.1"), withCertificate(t, ca, "b", "127.0.0.1")
	first := must(member.Open(ctx, a))
	defer first.Close(context.Background())
	check(first.WaitReady(ctx))
	b.Join = a.AdvertisePeerURLs
	if _, err := member.Open(ctx, b); !errors.Is(err, kv.ErrMemberNotFound) {
		t.Fatalf("without AddMember: got %v, want ErrMemberNotFound", err)
	}
	b.PeerListeners = nil // Open has closed it
	must(first.AddMember(ctx, b.AdvertisePeerURLs))
	alone := b
	alone.Join, alone.DataDir = nil, t.TempDir()
	check(must(member.Open(ctx, alone)).Close(ctx))
	alone.Join = b.Join
	if _, err := member.Open(ctx, alone); !errors.Is(err, raftstore.ErrMismatch) {
		t.Fatalf("after a start without Join: got %v, want ErrMismatch", err)
	}
	for _, start := range []string{"first", "second"} {
		second := must(member.Open(ctx, b))
		b.Join, b.AdvertisePeerURLs = nil, nil // the directory has all that
		check(second.WaitReady(ctx))
		if got := second.Members(); len(got) != 2 || got[0].Learner || got[1].Learner {
			t.Errorf("%s start: got the members %+v, want two voters", start, got)
		}
		check(second.Close(ctx))
	}
}

func TestSettingsThatContradictEachOtherAreRefused(t *testing.T) {
	cert, key := certtest.New(t).Issue(t, "a", "127.0.0.1")
	for want, cfg := range map[string]member.Config{
		"set only Join":    {Join: []string{"http://127.0.0.1:1"}, Existing: true},
		"URLs is required": {PeerCertFile: cert, PeerKeyFile: key, PeerCAFile: cert},
		"https needs":      {InitialCluster: must(member.ParseCluster("default=https://127.0.0.1:1,b=https://127.0.0.1:2"))},
	} {
		cfg.DataDir = t.TempDir()
		if _, err := member.Open(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
