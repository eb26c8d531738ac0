//go:build linux

package netcheck

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"sync"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/net/tunnel"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/underlay"
)

// Inviter is the side of the machine that has made the token. It answers only a machine that could join, and
// connects only to Ports and to the port of the tunnel.
type Inviter struct {
	Identity *trust.Identity
	Store    kv.Store
	// Local is the address that an interface of this machine has.
	Local netip.Addr
	// Ports are the TCP ports of each machine.
	Ports []uint16
	// Network is the network config that this machine stores if the cluster has none. It is "" if this machine is
	// no part of the overlay network.
	Network string
}

// ServeHTTP serves DescribePath and CallBackPath.
func (i Inviter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var asked request
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 4096)).Decode(&asked); err != nil {
		http.Error(w, "malformed request", http.StatusBadRequest)
		return
	}
	token, err := trust.ParseToken(asked.Token)
	if err != nil {
		http.Error(w, "malformed token", http.StatusBadRequest)
		return
	}
	var network string
	if err = friend.Of(i.Identity).CheckJoin(r.Context(), i.Store, token, asked.Machine); err == nil {
		network, err = ReadNetwork(r.Context(), i.Store)
		network = cmp.Or(network, i.Network)
	}
	if errors.Is(err, trust.ErrRefused) {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	if err != nil {
		http.Error(w, "the store is unavailable: no quorum, see the status on that machine", http.StatusServiceUnavailable)
		return
	}
	if r.URL.Path == DescribePath {
		source, _ := netip.ParseAddrPort(r.RemoteAddr) // only an error message needs it
		respond(w, i.describe(network, source.Addr().Unmap()))
		return
	}
	result, err := i.callBack(r.Context(), asked, network)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	respond(w, result)
}

func respond[T description | callBack](w http.ResponseWriter, result T) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(result) // the client reports a lost connection
}

func (i Inviter) describe(network string, source netip.Addr) description {
	d := description{Inviter: i.Identity.Self(), Machines: i.Identity.Machines(), Network: network, Source: source}
	if i.Network != "" {
		d.MTU = mtuAt(i.Local)
	}
	return d
}

func (i Inviter) callBack(ctx context.Context, asked request, network string) (result callBack, err error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var tests sync.WaitGroup
	if asked.MTU > 0 {
		config, err := overlay.ParseConfig([]byte(network))
		if err != nil {
			return result, err
		}
		trial, err := tunnel.Of(config.BackendType, config.BackendOptions).OpenTrial(ctx, i.Local, asked.Mark, asked.MTU)
		if err != nil {
			return result, fmt.Errorf("test the port of the tunnel: %w", err)
		}
		defer trial.Close()
		stop := trial.Send(asked.Machine.Addr)
		defer stop()
		tests.Go(func() { result.Largest = trial.Receive(ctx) })
	}
	closed := slices.Clone(i.Ports)
	for n, port := range i.Ports {
		tests.Go(func() {
			if answersWith(ctx, netip.AddrPortFrom(asked.Machine.Addr, port), asked.Mark) {
				closed[n] = 0
			}
		})
	}
	for to, a := range dialAll(ctx, i.Identity.Machines(), i.Ports) {
		if a.err == nil {
			result.Reached = append(result.Reached, to)
		}
	}
	tests.Wait()
	result.Closed = slices.DeleteFunc(closed, func(port uint16) bool { return port == 0 })
	return result, nil
}

// answersWith reports whether a port sends the mark. It writes nothing there.
func answersWith(ctx context.Context, to netip.AddrPort, mark uint32) bool {
	conn, err := new(sockets.Dialer).DialContext(ctx, "tcp", to.String())
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var got uint32
	return binary.Read(conn, binary.BigEndian, &got) == nil && got == mark
}

// mtuAt returns the MTU of the interface that has an IPv4 address, or 0.
func mtuAt(local netip.Addr) int {
	link, _ := underlay.Find(underlay.Options{Names: []string{local.String()}})
	return min(link.MTU, 1<<16-1) // the loopback interface has more than an IP packet
}
