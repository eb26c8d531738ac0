//go:build linux

package netcheck

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/net/tunnel"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
)

// Newcomer is the side of the machine that wants to join.
type Newcomer struct {
	// Address is the host and the port of the inviter.
	Address string
	Token   trust.Token
	Self    trust.Machine
	// Local is the address that an interface of this machine has. Behind 1:1 NAT it differs from Self.Addr.
	Local netip.Addr
	// Ports are the TCP ports of each machine. The first is the port of Address.
	Ports []uint16
	// HasOverlay is true if this machine will be part of the overlay network.
	HasOverlay bool
	// BasePath is a route that only the versions from level.Base on have. They refuse it to a newcomer.
	BasePath string
	// CheckFirewall returns an error if the firewall of this machine drops a flow.
	CheckFirewall func([]firewall.Flow) error
}

// Result describes a network that has passed the test.
type Result struct {
	// RoundTrip is the time to the farthest machine and back. Farthest is its name.
	RoundTrip time.Duration
	Farthest  string
	// LacksOverlay is true if the cluster is known to have no network config.
	LacksOverlay bool
	// Notes are sentences for the operator.
	Notes []string
}

var (
	// errRefused means that the other machine refuses the token. The join itself decides then, because it also answers
	// a machine that it has admitted before.
	errRefused = errors.New("the machine refuses the token")
	errTooOld  = errors.New("the cluster runs a version before 0.5.0\n" +
		"Upgrade all its machines to version 0.5.0 first, or join with the version that it runs")
)

// vpnAdvice is a part of a format for flagtext.Errorf.
const vpnAdvice = "put all machines into one VPN, and give each its address there with {Config.Self.Addr|--address}"

// check is one call of Newcomer.Check.
type check struct {
	Newcomer
	transport *http.Transport
	cluster   description
	network   overlay.NetworkConfig // zero if the cluster has none
	result    Result
}

// Check tests the network. Its error names the fault, and has the next step after the first line.
func (n Newcomer) Check(ctx context.Context) (Result, error) {
	c := &check{Newcomer: n}
	c.transport = &http.Transport{DialTLSContext: c.connect}
	defer c.transport.CloseIdleConnections()
	err := c.post(ctx, n.BasePath, request{}, &description{})
	if _, isRefusal := errors.AsType[statusError](err); err != nil && !isRefusal {
		return Result{}, err
	}
	err = c.post(ctx, DescribePath, request{}, &c.cluster)
	switch {
	case errors.Is(err, errRefused):
		err = nil
	case err == nil:
		err = c.checkBothWays(ctx)
	}
	return c.result, err
}

func (c *check) checkBothWays(ctx context.Context) error {
	if err := c.checkAddresses(); err != nil {
		return err
	}
	var t tunnel.Tunnel
	if c.HasOverlay {
		t = tunnel.Of(c.network.BackendType, c.network.BackendOptions)
	}
	if err := cmp.Or(CheckPortIsFree(t.Port), c.checkFirewall(t.Port)); err != nil {
		return err
	}
	asked := request{Mark: rand.Uint32()}
	closePorts, err := c.openPorts(ctx, asked.Mark)
	if err != nil {
		return err
	}
	defer closePorts()

	var attempts map[netip.AddrPort]attempt
	var dialing sync.WaitGroup
	dialing.Go(func() { attempts = dialAll(ctx, c.cluster.Machines, c.Ports) })
	if t.Port != 0 && c.cluster.MTU > 0 {
		asked.MTU = cmp.Or(t.MTU, min(c.cluster.MTU, mtuAt(c.Local)))
	}
	answer, received, err := c.askToCallBack(ctx, asked, t)
	dialing.Wait()
	if err != nil {
		return err
	}
	if err := cmp.Or(c.judgeMachines(ctx, attempts, answer.Reached), c.judgeCallBack(answer.Closed)); err != nil {
		return err
	}
	return c.judgeTunnel(t.Port, asked.MTU, answer.Largest, received)
}

// checkAddresses compares the addresses of the cluster and its overlay network with those of this machine.
func (c *check) checkAddresses() (err error) {
	for _, m := range c.cluster.Machines {
		if m.Addr == c.Local {
			return fmt.Errorf("%s has the address %s, which is also the inner address of this machine\nChange the inner address", m.Name, m.Addr)
		}
	}
	if c.cluster.Network == "" {
		c.result.LacksOverlay = true
		return nil
	}
	if c.network, err = overlay.ParseConfig([]byte(c.cluster.Network)); err != nil {
		c.note("The overlay network is not checked, because %s is invalid: %v", ConfigKey, err)
		return nil
	}
	if c.HasOverlay && c.network.BackendType == "host-gw" && c.Local != c.Self.Addr {
		return ErrGatewayBehindNAT
	}
	note, err := checkRange(c.network.Network, c.Self.Addr, c.HasOverlay)
	if note != "" {
		c.note("%s", note)
	}
	return err
}

func (c *check) checkFirewall(tunnelPort uint16) error {
	from := c.cluster.Inviter.Addr
	var flows []firewall.Flow
	for _, port := range c.Ports {
		flows = append(flows, firewall.Flow{From: from, To: c.Local, Port: port})
	}
	if tunnelPort != 0 {
		flow := firewall.Flow{From: from, To: c.Local, UDP: true, Port: tunnelPort}
		if c.network.BackendType != "wireguard" { // the other backends trust each sender
			flow.Allow = netip.PrefixFrom(from, 32)
		}
		flows = append(flows, flow)
	}
	return c.CheckFirewall(flows)
}

// openPorts writes the mark to each connection at the ports of this machine.
func (c *check) openPorts(ctx context.Context, mark uint32) (closePorts func(), err error) {
	var addresses []string
	for _, port := range c.Ports {
		addresses = append(addresses, netip.AddrPortFrom(c.Local, port).String())
	}
	l, err := sockets.ListenAll(ctx, addresses...)
	if err != nil {
		return nil, fmt.Errorf("strake needs this port: %w", err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			_ = binary.Write(conn, binary.BigEndian, mark) // it fits into the buffer; the inviter reports a loss
			conn.Close()
		}
	})
	return func() {
		// A child that is just starting would keep the ports until its exec, and the node could not open them.
		syscall.ForkLock.RLock()
		l.Close()
		syscall.ForkLock.RUnlock()
		serving.Wait()
	}, nil
}

// askToCallBack also returns the size of the largest UDP packet that has arrived here.
func (c *check) askToCallBack(ctx context.Context, asked request, t tunnel.Tunnel) (answer callBack, received int, err error) {
	if asked.MTU == 0 {
		err = c.post(ctx, CallBackPath, asked, &answer)
		return answer, 0, err
	}
	trial, err := t.OpenTrial(ctx, c.Local, asked.Mark, asked.MTU)
	if err != nil {
		return answer, 0, fmt.Errorf("test the port of the tunnel: %w", err)
	}
	defer trial.Close()
	receiving, cancel := context.WithCancel(ctx)
	defer cancel()
	largest := make(chan int, 1)
	go func() { largest <- trial.Receive(receiving) }()
	stop := trial.Send(c.cluster.Inviter.Addr)
	err = c.post(ctx, CallBackPath, asked, &answer)
	stop()
	defer time.AfterFunc(time.Second, cancel).Stop() // the last packets have left before the response
	return answer, <-largest, err
}

// judgeMachines fails unless this machine reaches the needed ports. It notes the round trip.
func (c *check) judgeMachines(ctx context.Context, attempts map[netip.AddrPort]attempt, needed []netip.AddrPort) error {
	for _, m := range c.cluster.Machines {
		var closed []uint16
		var times []time.Duration
		for _, port := range c.Ports {
			to := netip.AddrPortFrom(m.Addr, port)
			a := attempts[to]
			isNeeded := slices.Contains(needed, to)
			if isNeeded && errors.Is(a.err, syscall.ECONNREFUSED) { // its daemon may have been starting
				a = dial(ctx, to)
			}
			switch {
			case a.err == nil:
				times = append(times, a.took)
			case isNeeded:
				closed = append(closed, port)
			}
		}
		if closed != nil {
			return c.errUnreachable(m, closed)
		}
		if len(times) > 0 && slices.Min(times) > c.result.RoundTrip { // the others may include a lost packet
			c.result.RoundTrip = slices.Min(times)
			c.result.Farthest = m.Name
		}
	}
	return nil
}

func (c *check) errUnreachable(m trust.Machine, closed []uint16) error {
	if len(closed) < len(c.Ports) {
		return fmt.Errorf("this machine cannot reach %s of %s (%s)\nOpen %[1]s in the firewall of %[3]s, also at its provider", tcpPorts(closed), m.Name, m.Addr)
	}
	advice := flagtext.Errorf("If a firewall is in the way, open %s there. Otherwise "+vpnAdvice, tcpPorts(closed))
	if m == c.cluster.Inviter { // it has answered at another address
		advice = flagtext.Errorf("If %s is behind 1:1 NAT, it must enter its cluster with {Config.Advertise|--advertise-address}. Otherwise "+vpnAdvice, m.Name)
	}
	return fmt.Errorf("this machine cannot reach %s, the address of %s in the cluster\n%w", m.Addr, m.Name, advice)
}

func (c *check) judgeCallBack(closed []uint16) error {
	inviter := c.cluster.Inviter.Name
	source := c.cluster.Source
	switch {
	case len(closed) == 0:
		return nil
	case len(closed) == len(c.Ports) && source != c.Self.Addr:
		return flagtext.Errorf("%s cannot reach this machine at %s, and sees it as %s\n"+
			"If %[3]s leads to this machine (1:1 NAT), {set Config.Advertise to|add: --advertise-address} %[3]s\nOtherwise "+vpnAdvice, inviter, c.Self.Addr, source)
	case c.Local != c.Self.Addr:
		return flagtext.Errorf("%s cannot reach %s of this machine at %s\n"+
			"If that address has 1:1 NAT, open %[2]s at your provider. Otherwise "+vpnAdvice, inviter, tcpPorts(closed), c.Self.Addr)
	}
	return fmt.Errorf("%s cannot reach %s of this machine at %s\nOpen %[2]s in the firewall, also at your provider", inviter, tcpPorts(closed), c.Self.Addr)
}

// judgeTunnel gets the full size, and the largest sizes that have arrived there and here.
func (c *check) judgeTunnel(port uint16, full, sent, received int) error {
	inviter := c.cluster.Inviter
	const blocked = "UDP port %d of %s (%s) gets no packets from %s, so the overlay network would fail\nOpen that port, also at your provider"
	switch largest := min(sent, received); {
	case largest >= full:
		return nil
	case received == 0:
		return fmt.Errorf(blocked, port, "this machine", c.Self.Addr, inviter.Name)
	case sent == 0:
		return fmt.Errorf(blocked, port, inviter.Name, inviter.Addr, "this machine")
	default:
		return fmt.Errorf("the path to %s drops the full packets of the overlay network, so large answers would hang\n%s", inviter.Name, MTUAdvice(c.network, largest))
	}
}

func (c *check) note(format string, args ...any) {
	c.result.Notes = append(c.result.Notes, fmt.Sprintf(format, args...))
}

// post sends a request to the inviter, and decodes the response into result.
func (c *check) post(ctx context.Context, path string, asked request, result any) error {
	asked.Token = c.Token.String()
	asked.Machine = c.Self
	body, _ := json.Marshal(asked) // cannot fail
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+c.Address+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	response, err := c.transport.RoundTrip(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if body, err = io.ReadAll(io.LimitReader(response.Body, 1<<22)); err != nil {
		return fmt.Errorf("read the response of %s: %w", c.Address, err)
	}
	switch {
	case response.StatusCode == http.StatusOK && response.Header.Get("Content-Type") == "application/json":
		return json.Unmarshal(body, result)
	case response.StatusCode == http.StatusNotFound:
		return errTooOld
	case path == DescribePath && response.StatusCode == http.StatusForbidden:
		return errRefused
	}
	return statusError{fmt.Errorf("%s responds with %s: %s", c.Address, response.Status, bytes.TrimSpace(body))}
}

// statusError is a response of the inviter without a result.
type statusError struct{ error }

// connect opens a connection to the machine that the token names.
func (c *check) connect(ctx context.Context, network, address string) (net.Conn, error) {
	plain, err := (&sockets.Dialer{Timeout: 2 * patience}).DialContext(ctx, network, address)
	if err != nil {
		return nil, fmt.Errorf("check the address, and that TCP port %d is open there: %w", c.Ports[0], err)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*patience)
	defer cancel()
	conn := tls.Client(plain, c.Token.TLS())
	if err := conn.HandshakeContext(ctx); err != nil {
		plain.Close()
		if errors.Is(err, context.DeadlineExceeded) { // a handshake has full packets
			return nil, fmt.Errorf("%s accepts a connection, but then nothing arrives\n"+
				"The path may drop large packets. If so, lower the MTU of the interfaces of both machines", address)
		}
		return nil, fmt.Errorf("connect to %s: %w", address, err)
	}
	return conn, nil
}

// tcpPorts returns a text such as "TCP ports 2379, 2380".
func tcpPorts(ports []uint16) string {
	if len(ports) == 1 {
		return fmt.Sprint("TCP port ", ports[0])
	}
	var texts []string
	for _, port := range slices.Sorted(slices.Values(ports)) {
		texts = append(texts, fmt.Sprint(port))
	}
	return "TCP ports " + strings.Join(texts, ", ")
}
