//go:build linux

package tunnel

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

// Trial is one side of a test of the tunnel's UDP port. Both hosts send packets of several sizes to the port of the
// other one, and note the largest that arrives.
//
// The tunnel may own the port already. So a Trial reads with a raw socket, which gets a copy of each packet that
// the firewall has admitted. The tunnel ignores the packets. The payload is:
//
//	4 zero bytes, which begin no packet of a tunnel | the mark | zero bytes
//
// It needs the capability CAP_NET_RAW.
type Trial struct {
	tunnel   Tunnel
	mark     uint32
	full     int
	sender   net.PacketConn
	receiver net.PacketConn
}

const (
	udpHeader  = 8
	markOffset = 4 // in the payload

	// The last packets leave long enough after the first that one loss does not decide.
	minRounds     = 5
	roundInterval = 50 * time.Millisecond
)

// OpenTrial begins to receive at a local IPv4 address. Both hosts must pass the same random mark and full size.
func (t Tunnel) OpenTrial(ctx context.Context, local netip.Addr, mark uint32, full int) (_ *Trial, err error) {
	if full < usualMTUs[len(usualMTUs)-1] || full > 1<<16-1 {
		return nil, fmt.Errorf("%d is no MTU for a tunnel", full)
	}
	trial := &Trial{tunnel: t, mark: mark, full: full}
	if trial.receiver, err = net.ListenPacket("ip4:17", local.String()); err != nil {
		return nil, err
	}
	if err = trial.keepOnlyMarked(); err == nil {
		config := net.ListenConfig{Control: allowFragments}
		trial.sender, err = config.ListenPacket(ctx, "udp4", netip.AddrPortFrom(local, 0).String())
	}
	if err != nil {
		return nil, errors.Join(err, trial.receiver.Close())
	}
	return trial, nil
}

// keepOnlyMarked keeps the packets of a busy tunnel from filling the buffer of the socket.
func (t *Trial) keepOnlyMarked() error {
	filter, err := bpf.Assemble([]bpf.Instruction{
		bpf.LoadMemShift{}, // the length of the IP header
		bpf.LoadIndirect{Off: udpHeader + markOffset, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: t.mark, SkipFalse: 1},
		bpf.RetConstant{Val: 1 << 16},
		bpf.RetConstant{Val: 0},
	})
	if err != nil {
		return err
	}
	return ipv4.NewPacketConn(t.receiver).SetBPF(filter)
}

// allowFragments lets routers split the packets of a socket, as they may with those of the tunnels.
func allowFragments(_, _ string, c syscall.RawConn) (err error) {
	controlErr := c.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DONT)
	})
	return errors.Join(controlErr, err)
}

// Send sends packets to a host in the background. The function stop returns when enough of them have left.
func (t *Trial) Send(to netip.Addr) (stop func()) {
	target := net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, t.tunnel.Port))
	payload := make([]byte, t.full)
	binary.BigEndian.PutUint32(payload[markOffset:], t.mark)
	stopped, cancel := context.WithCancel(context.Background())
	var sending sync.WaitGroup
	sending.Go(func() {
		for round := 0; round < minRounds || stopped.Err() == nil; round++ {
			for _, mtu := range between(t.full, 0) {
				_, _ = t.sender.WriteTo(payload[:mtu-t.tunnel.unused-ipHeader-udpHeader], target) // an error is a lost packet
			}
			time.Sleep(roundInterval)
		}
	})
	return func() {
		cancel()
		sending.Wait()
	}
}

// Receive returns the largest size that has arrived, or 0. It returns when a full packet is there, or ctx ends.
func (t *Trial) Receive(ctx context.Context) (largest int) {
	defer context.AfterFunc(ctx, func() { _ = t.receiver.SetReadDeadline(time.Unix(1, 0)) })() // fails only after Close
	packet := make([]byte, 1<<16)
	for largest < t.full {
		n, _, err := t.receiver.ReadFrom(packet) // without the IP header
		if err != nil {
			break
		}
		// Other packets can arrive before the socket has its filter.
		if n >= udpHeader+markOffset+4 && binary.BigEndian.Uint32(packet[udpHeader+markOffset:]) == t.mark {
			largest = max(largest, ipHeader+n+t.tunnel.unused)
		}
	}
	return largest
}

// Close closes the sockets.
func (t *Trial) Close() {
	_ = t.sender.Close() // nothing is buffered
	_ = t.receiver.Close()
}
