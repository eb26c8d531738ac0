package hostinfo

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/netns"
	"github.com/strakeproject/strake/schedule/internal/machine/activity"
)

// diagTimeout limits a question about sockets.
const diagTimeout = 5 * time.Second

// Activity looks at the container that a service of systemd runs. It fails if the container has no process namespace of its own.
func Activity(service string) (activity.Sample, error) {
	all, err := procfs.AllProcs()
	if err != nil {
		return activity.Sample{}, err
	}
	first := slices.IndexFunc(all, func(p procfs.Proc) bool { return isInitOf(p, service) })
	if first < 0 {
		return activity.Sample{}, fmt.Errorf("%s has no container", service)
	}
	return ofTree(all[first], all)
}

func isInitOf(p procfs.Proc, service string) bool {
	groups, _ := p.Cgroups() // a process that has ended has none
	isInService := slices.ContainsFunc(groups, func(g procfs.Cgroup) bool { return strings.Contains(g.Path+"/", "/"+service+"/") })
	if !isInService {
		return false
	}
	status, _ := p.NewStatus()
	return len(status.NSpids) > 1 && status.NSpids[len(status.NSpids)-1] == 1
}

// ofTree looks at a process and its descendants. One that ends meanwhile counts in its parent at the next look.
func ofTree(root procfs.Proc, all procfs.Procs) (s activity.Sample, _ error) {
	children := map[int][]procfs.Proc{}
	for _, p := range all {
		if stat, err := p.Stat(); err == nil {
			children[stat.PPID] = append(children[stat.PPID], p)
		}
	}
	files := map[string]bool{}
	for tree := []procfs.Proc{root}; len(tree) > 0; tree = append(tree[1:], children[tree[0].PID]...) {
		stat, errStat := tree[0].Stat()
		io, errIO := tree[0].IO()
		targets, errFiles := tree[0].FileDescriptorTargets()
		if err := errors.Join(errStat, errIO, errFiles); err != nil && tree[0].PID == root.PID {
			return s, err
		}
		stat.UTime += uint(stat.CUTime + stat.CSTime)
		s.CPU += time.Duration(stat.CPUTime() * float64(time.Second))
		s.DiskBytes += int64(io.WriteBytes)
		s.Writes += int64(io.SyscW)
		s.WrittenBytes += int64(io.WChar)
		for _, target := range targets {
			files[target] = true
		}
	}
	err := addSockets(&s, root.PID, func(inode uint64) bool { return files[fmt.Sprintf("socket:[%d]", inode)] })
	return s, err
}

// addSockets reads the network namespace of a process.
func addSockets(s *activity.Sample, pid int, isOwn func(inode uint64) bool) error {
	namespace := netns.Namespace(fmt.Sprint("/proc/", pid))
	var err error
	if s.IsOnHost, err = namespace.IsHost(); err != nil {
		return err
	}
	var diag *netlink.Handle
	err = namespace.Do(func() (err error) {
		diag, err = netlink.NewHandle(unix.NETLINK_SOCK_DIAG)
		return err
	})
	if err != nil {
		return err
	}
	defer diag.Close()
	errTimeout := diag.SetSocketTimeout(diagTimeout)
	v4, errV4 := diag.SocketDiagTCPInfo(unix.AF_INET)
	v6, errV6 := diag.SocketDiagTCPInfo(unix.AF_INET6)
	if err := errors.Join(errTimeout, errV4, errV6); err != nil {
		return err
	}
	addTCP(s, slices.DeleteFunc(append(v4, v6...), func(r *netlink.InetDiagTCPInfoResp) bool { return !isOwn(uint64(r.InetDiagMsg.INode)) }))
	if s.IsOnHost { // the list has the sockets of all programs
		return nil
	}
	// The server's end of a connection has its path, and lies in the namespace of the client.
	local, err := procfs.NewFS(string(namespace))
	if err != nil {
		return err
	}
	sockets, err := local.NetUNIX()
	if err != nil {
		return err
	}
	s.HasUnknownServer = slices.ContainsFunc(sockets.Rows, func(r *procfs.NetUNIXLine) bool { return r.Path != "" && !isOwn(r.Inode) })
	return nil
}

func addTCP(s *activity.Sample, sockets []*netlink.InetDiagTCPInfoResp) {
	for _, r := range sockets {
		if id := r.InetDiagMsg.ID; r.InetDiagMsg.State == netlink.TCP_LISTEN {
			addr, _ := netip.AddrFromSlice(id.Source)
			s.Listeners = append(s.Listeners, netip.AddrPortFrom(addr.Unmap(), id.SourcePort))
		}
	}
	for _, r := range sockets {
		isAccepted := slices.ContainsFunc(s.Listeners, func(l netip.AddrPort) bool { return l.Port() == r.InetDiagMsg.ID.SourcePort })
		if r.InetDiagMsg.State == netlink.TCP_ESTABLISHED && !isAccepted && r.TCPInfo != nil && r.TCPInfo.Data_segs_out > 0 {
			s.Clients = append(s.Clients, activity.Client{
				Sent:     time.Duration(r.TCPInfo.Last_data_sent) * time.Millisecond,
				Received: time.Duration(r.TCPInfo.Last_data_recv) * time.Millisecond,
			})
		}
	}
}
