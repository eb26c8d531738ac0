//go:build linux

package node

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/machine/lookout"
)

// The requests between the lookouts.
const (
	pulsePath  = "/strake/v1/pulse"
	silentPath = "/strake/v1/silent"
)

// pulseTimeout ends a connection for pulses that has lost its peer.
const pulseTimeout = 10 * time.Second

// runLookout connects again after each change of the timing, because the connection carries the DeadAfter.
func (n *Node) runLookout(ctx context.Context) error {
	n.withEachTiming(ctx, func(ctx context.Context, t Timers) {
		if t.DeadAfter < t.TTL {
			n.newLookout().Run(ctx)
		}
	})
	return nil
}

func (n *Node) newLookout() *lookout.Lookout {
	return &lookout.Lookout{
		Self: n.watched(n.id.Self()), DeadAfter: n.timers().DeadAfter, Dial: new(sockets.Dialer).DialContext, Send: n.sendPulses, Logger: n.cfg.Logger,
		Machines: func() (all []lookout.Machine) {
			for _, m := range n.id.Machines() {
				all = append(all, n.watched(m))
			}
			return all
		},
		Ask: func(ctx context.Context, observer, suspect lookout.Machine, d time.Duration) (silent bool, err error) {
			query := url.Values{"id": {suspect.ID}, "for": {d.String()}}
			err = n.call(ctx, trust.Machine{Addr: netip.MustParseAddrPort(observer.Addr).Addr()}, http.MethodGet, silentPath+"?"+query.Encode(), nil, &silent)
			return silent, err
		},
		Dead: func(ctx context.Context, m lookout.Machine) error { return n.registry.Evict(ctx, m.ID) },
	}
}

func (n *Node) watched(m trust.Machine) lookout.Machine {
	return lookout.Machine{ID: m.ID, Name: m.Name, Addr: netip.AddrPortFrom(m.Addr, n.cfg.Ports.API).String()}
}

// sendPulses tells the receiver the DeadAfter of this machine, because its TTL is its own setting, too.
func (n *Node) sendPulses(ctx context.Context, to lookout.Machine, pulses io.ReadCloser) error {
	t := n.timers()
	dialer := sockets.Dialer{Timeout: t.scale(2 * time.Second), Control: func(_, _ string, c syscall.RawConn) (err error) {
		return errors.Join(c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int((t.DeadAfter + pulseTimeout).Milliseconds()))
		}), err)
	}}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+to.Addr+pulsePath+"?dead-after="+t.DeadAfter.String(), pulses)
	if err != nil {
		return err
	}
	transport := http.Transport{TLSClientConfig: n.id.Client(), DialContext: dialer.DialContext, TLSHandshakeTimeout: pulseTimeout, DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	return errors.Join(errors.New(response.Status), response.Body.Close())
}

func (n *Node) receivePulses(w http.ResponseWriter, r *http.Request) {
	l, name := n.newLookout(), r.TLS.PeerCertificates[0].Subject.CommonName
	machines := l.Machines()
	i := slices.IndexFunc(machines, func(m lookout.Machine) bool { return m.Name == name })
	var err error
	if l.DeadAfter, err = time.ParseDuration(r.FormValue("dead-after")); err != nil || l.DeadAfter < lookout.MinDeadAfter || i < 0 {
		http.Error(w, "unknown machine, or invalid dead-after", http.StatusBadRequest)
		return
	}
	conn := http.NewResponseController(w)
	l.Receive(r.Context(), machines[i], readerFunc(func(b []byte) (int, error) {
		if err := conn.SetReadDeadline(time.Now().Add(l.DeadAfter + pulseTimeout)); err != nil {
			return 0, err
		}
		return r.Body.Read(b)
	}))
	panic(http.ErrAbortHandler) // a response would wait for the end of the body
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

func (n *Node) serveSilent(w http.ResponseWriter, r *http.Request) {
	l := n.newLookout()
	machines := l.Machines()
	i := slices.IndexFunc(machines, func(m lookout.Machine) bool { return m.ID == r.FormValue("id") })
	d, err := time.ParseDuration(r.FormValue("for"))
	if err != nil || d < time.Second || i < 0 {
		http.Error(w, "unknown machine, or invalid time", http.StatusBadRequest)
		return
	}
	_ = json.NewEncoder(w).Encode(l.IsSilent(r.Context(), machines[i], d))
}
