//go:build linux

package node_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

// filtered is the network of a machine whose packets to some addresses get lost.
type filtered struct {
	sockets.Network
	dropped atomic.Pointer[string] // the start of these addresses
}

func (f *filtered) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	if start := f.dropped.Load(); start != nil && strings.HasPrefix(address, *start) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return f.Network.Dial(ctx, network, address)
}

// behindFilter is a test whose context has a filtered network.
type behindFilter struct {
	testing.TB
	*filtered
}

func newFilter(t testing.TB) behindFilter {
	return behindFilter{t, &filtered{Network: sockets.NetworkOf(t.Context())}}
}

func (b behindFilter) Context() context.Context {
	return sockets.WithNetwork(b.TB.Context(), b.filtered)
}

func TestAJoinNeedsBothDirectionsAndKeepsItsTokenOtherwise(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		onA, onC := newFilter(t), newFilter(t)
		a := start(onA, config(t, "a"), nil)
		b := start(t, config(t, "b"), a)
		c := config(t, "c")
		c.Join = must(a.Invite(t.Context(), time.Hour))
		addrOfB, addrOfC := b.Identity().Self().Addr.String(), c.Self.Addr.String()
		for _, step := range []struct {
			on            behindFilter
			dropped, want string
		}{
			{onA, addrOfC + ":", "a cannot reach this machine at " + addrOfC},
			{onA, addrOfC + ":13380", "a cannot reach TCP port 13380 of this machine"},
			{onC, addrOfB + ":", "this machine cannot reach " + addrOfB + ", the address of b"},
			{onC, addrOfB + ":13379", "this machine cannot reach TCP port 13379 of b"},
			{onC, c.Join.Address + ":", "check the address"},
		} {
			step.on.dropped.Store(&step.dropped)
			begin, version := time.Now(), friend.Of(a.Identity()).Version()
			err := node.Init(onC.Context(), c)
			wantError(t, err, step.want)
			isFinal := errors.Is(err, trust.ErrRefused) // an Enrollment would give up
			if took := time.Since(begin); took > 15*time.Second || isFinal || !errors.Is(err, node.ErrTokenUnused) {
				t.Errorf("got %v after %v, want ErrTokenUnused within 15s", err, took)
			}
			if files := must(os.ReadDir(c.Dir)); len(files) > 0 || friend.Of(a.Identity()).Version() != version {
				t.Errorf("got the files %v and the machines %v, want no change", files, a.Identity().Machines())
			}
			step.on.dropped.Store(nil)
		}
		start(onC, c, nil)
		awaitStatus(t, a, "a up; b up; c up")
	})
}

func TestAMachineThatIsDownKeepsNoOtherFromJoining(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		onAll := newFilter(t)
		a := start(onAll, config(t, "a"), nil)
		start(onAll, config(t, "b"), a)
		c := start(onAll, config(t, "c"), a)
		check(c.Close(t.Context()))
		onAll.dropped.Store(new(c.Identity().Self().Addr.String() + ":"))
		start(onAll, config(t, "d"), a)
		awaitStatus(t, a, "a up; b up; c unreachable; d up.*")
	})
}

func TestAJoinOverAFarNetworkProposesATiming(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		first := config(t, "a")
		a := start(memnet.On(t, first.Self.Addr), first, nil)
		for _, c := range []struct {
			name      string
			roundTrip time.Duration
			want      []string
		}{
			{"near", time.Millisecond, nil},
			{"far", 150 * time.Millisecond, []string{"The round trip to a takes 150ms. On such a network, run: strake timing 30s"}},
		} {
			memnet.NetworkOf(t).SetLinks(c.roundTrip, 0)
			var got []string
			cfg := config(t, c.name)
			cfg.Join = must(a.Invite(t.Context(), time.Hour))
			cfg.Notify = func(sentence string) { got = append(got, sentence) }
			check(node.Init(memnet.On(t, cfg.Self.Addr).Context(), cfg))
			if !slices.Equal(got, c.want) {
				t.Errorf("at %v: got %q, want %q", c.roundTrip, got, c.want)
			}
		}
	})
}

func TestTheInviterCallsNoHostBackWithoutAValidToken(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := start(t, config(t, "a"), nil)
		stranger := memnet.Addr()
		l := must(sockets.Listen(t.Context(), netip.AddrPortFrom(stranger, 13381).String()))
		defer l.Close()
		go func() {
			if _, err := l.Accept(); err == nil {
				t.Error("the inviter has called back")
			}
		}()
		expired := must(a.Invite(t.Context(), -time.Second))
		client := http.Client{Transport: memnet.Transport(t, must(trust.ParseToken(expired.Token)).TLS())}
		for token, want := range map[string]int{expired.Token: http.StatusForbidden, "": http.StatusBadRequest} {
			for _, step := range []string{"describe", "call-back"} {
				body := `{"Token": "` + token + `", "Machine": {"Name": "b", "ID": "b", "Addr": "` + stranger.String() + `"}}`
				response := must(client.Post("https://"+expired.Address+":13381/strake/v1/join/"+step, "application/json", strings.NewReader(body)))
				check(response.Body.Close())
				if response.StatusCode != want {
					t.Errorf("%s: got %s, want %d", step, response.Status, want)
				}
			}
		}
	})
}
