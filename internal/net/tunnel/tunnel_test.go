//go:build linux

package tunnel_test

import (
	"context"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/netlab" //nolint:depguard // only the test needs a network
	"github.com/strakeproject/strake/internal/net/tunnel"
	"github.com/strakeproject/strake/internal/testing/labtest"
)

func TestATrialFindsTheLargestMTUThatAPathCarries(t *testing.T) {
	labtest.Require(t)
	for name, c := range map[string]struct {
		backend string
		link    netlab.Link
		want    int
	}{
		"open":             {"wireguard", netlab.Link{}, 1500},
		"lossy":            {"wireguard", netlab.Link{Loss: 0.1, Delay: 50 * time.Millisecond}, 1500},
		"just wide enough": {"wireguard", netlab.Link{MaxUDP: 1480}, 1500},
		"narrow":           {"wireguard", netlab.Link{MaxUDP: 1400}, 1420},
		"narrow for vxlan": {"vxlan", netlab.Link{MaxUDP: 1400}, 1400},
		"closed":           {"vxlan", netlab.Link{Cut: true}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			network, err := netlab.New(1)
			if err != nil {
				t.Fatal(err)
			}
			defer network.Close()
			open := func(name string, mark uint32) (*netlab.Host, *tunnel.Trial) {
				var trial *tunnel.Trial
				h, err := network.AddHost(name)
				if err == nil {
					err = h.Do(func() (err error) {
						trial, err = tunnel.Of(c.backend, nil).OpenTrial(t.Context(), h.Addr(), mark, 1500)
						return err
					})
				}
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(trial.Close)
				return h, trial
			}
			a, sender := open("a", 7)
			b, receiver := open("b", 7)
			_, stranger := open("stranger", 8)
			network.Set(a, b, c.link)
			stranger.Send(b.Addr())()
			defer sender.Send(b.Addr())()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			if got := receiver.Receive(ctx); got != c.want {
				t.Errorf("got %d, want %d", got, c.want)
			}
		})
	}
}
