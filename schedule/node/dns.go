//go:build linux

package node

import (
	"context"
	"errors"
	"net"
	"os"
	"syscall"

	"github.com/strakeproject/strake/internal/host/fdstore"
	"github.com/strakeproject/strake/schedule/internal/sites/dns"
	"github.com/strakeproject/strake/schedule/registry"
)

// The names under which systemd keeps the sockets of the DNS server. Queries then wait for the next
// process, so a restart costs the containers no request.
const udpSocket, tcpSocket = "strake-dns-udp", "strake-dns-tcp"

type dnsSockets struct {
	udp net.PacketConn
	tcp net.Listener
}

func (s dnsSockets) close() {
	if s.udp != nil {
		_ = s.udp.Close() // it has no data to lose
	}
	if s.tcp != nil {
		s.tcp.Close()
	}
}

// takeSockets returns the sockets of the last process, if they have the right address. It closes others.
func (n *Node) takeSockets() (s dnsSockets) {
	udp, tcp := fdstore.Take(udpSocket), fdstore.Take(tcpSocket)
	if udp == nil && tcp == nil {
		return s
	}
	var errUDP, errTCP error
	if udp != nil && tcp != nil {
		s.udp, errUDP = net.FilePacketConn(udp)
		s.tcp, errTCP = net.FileListener(tcp)
	}
	for _, f := range []*os.File{udp, tcp} {
		f.Close() // also takes nil
	}
	if s.udp != nil && s.tcp != nil && n.cfg.DNS != nil && s.udp.LocalAddr().String() == n.cfg.DNS.Listen.String() {
		return s
	}
	s.close()
	if err := errors.Join(errUDP, errTCP, fdstore.Remove(udpSocket), fdstore.Remove(tcpSocket)); err != nil {
		n.cfg.Logger.Warn("failed to take over the sockets of the DNS server", "err", err)
	}
	return dnsSockets{}
}

// serveDNS uses the sockets of the last process once, and otherwise opens new ones. It closes them.
func (n *Node) serveDNS(ctx context.Context) (err error) {
	s := n.keptSockets
	n.keptSockets = dnsSockets{}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if s.udp == nil {
		if s.udp, err = net.ListenPacket("udp", n.cfg.DNS.Listen.String()); err == nil {
			s.tcp, err = net.Listen("tcp", n.cfg.DNS.Listen.String())
		}
		if err != nil {
			s.close()
			if n.cfg.Systemd != nil { // the sockets of a failed server may have the port
				err = errors.Join(err, fdstore.Remove(udpSocket), fdstore.Remove(tcpSocket))
			}
			return err
		}
		go n.keepSockets(ctx, s)
	}
	n.setFailure(partDNS, "")
	resolver := &dns.Resolver{Client: resolverClient}
	return dns.Serve(ctx, dns.Config{Registry: (*registry.Registry)(n.registry), Domain: n.cfg.DNS.Domain, Fallback: n.lastNames(), Resolver: resolver, Answers: &n.answers}, s.udp, s.tcp)
}

func (n *Node) keepSockets(ctx context.Context, s dnsSockets) {
	if n.cfg.Systemd == nil {
		return
	}
	if err := errors.Join(fdstore.Put(udpSocket, s.udp.(syscall.Conn)), fdstore.Put(tcpSocket, s.tcp.(syscall.Conn))); err != nil && ctx.Err() == nil {
		n.cfg.Logger.Warn("names will fail during a restart", "err", err)
	}
}
