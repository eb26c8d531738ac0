package clientv3test

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/godbus/dbus/v5"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/strakeproject/strake/internal/lab/netlab"
	"github.com/strakeproject/strake/internal/testing/certtest"
)

// site is a network of namespaces with one etcd, which demands certificates and passwords.
type site struct {
	*testing.T
	network  *netlab.Network
	bin, dir string
	server   *netlab.Host
	etcd     *netlab.Process
	ca       *certtest.Authority
	root     *clientv3.Client
}

func newSite(t *testing.T, programs ...string) *site {
	if os.Getuid() != 0 {
		t.Skip("namespaces need root")
	}
	s := &site{T: t, network: must(netlab.New(1)), bin: t.TempDir(), dir: t.TempDir(), ca: certtest.New(t)}
	t.Cleanup(func() { s.network.Close() })
	build := exec.Command("go", append([]string{"build", "-ldflags=-s", "-o", s.bin}, programs...)...)
	build.Dir = "../../.."
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%s%v", out, err)
	}
	s.server = must(s.network.AddHost("etcd"))
	s.startEtcd()
	c, ctx := s.connect(""), t.Context()
	for user, prefix := range map[string]string{"root": "", "flannel": "/coreos.com/network/", "locksmith": "/coreos.com/updateengine/"} {
		must(c.UserAdd(ctx, user, "secret"))
		must(c.RoleAdd(ctx, user))
		must(c.UserGrantRole(ctx, user, user))
		if prefix != "" {
			must(c.RoleGrantPermission(ctx, user, prefix, clientv3.GetPrefixRangeEnd(prefix), clientv3.PermissionType(clientv3.PermReadWrite)))
		}
	}
	must(c.AuthEnable(ctx))
	s.root = s.connect("root")
	return s
}

func (s *site) connect(user string) *clientv3.Client {
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		return s.server.DialContext(ctx, "tcp", address)
	}
	c := must(clientv3.New(clientv3.Config{
		Endpoints: []string{clientURL(s.server.Addr().String())}, Username: user, Password: "secret",
		Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	}))
	s.Cleanup(func() { c.Close() })
	return c
}

func (s *site) startEtcd() {
	address := s.server.Addr().String()
	cert, key := s.ca.Issue(s, "etcd", address)
	cmd := exec.Command(os.Args[0], "serve", "etcd", "n", s.dir+"/data", address, "n="+peerURL(address))
	cmd.Env = []string{tlsVariable + "=" + s.ca.File() + ":" + cert + ":" + key}
	s.etcd = s.start(s.server, "etcd", cmd)
	await(s, "etcd", func(ctx context.Context) error {
		conn, err := s.server.DialContext(ctx, "tcp", address+tlsPort)
		if err == nil {
			conn.Close()
		}
		return err
	})
}

// disturb restarts etcd, and deletes its history.
func (s *site) disturb() {
	s.etcd.Kill()
	s.startEtcd()
	s.root = s.connect("root")
	s.put("/other", "")
	must(s.root.Compact(s.Context(), s.put("/other", ""), clientv3.WithCompactPhysical()))
}

func (s *site) put(key, value string, o ...clientv3.OpOption) (revision int64) {
	return must(s.root.Put(s.Context(), key, value, o...)).Header.Revision
}

// command returns a command of Strake with the flags for etcd.
func (s *site) command(program, endpointFlag, user string, args ...string) *exec.Cmd {
	cert, key := s.ca.Issue(s, "host", "127.0.0.1")
	return exec.Command(filepath.Join(s.bin, program), append([]string{
		endpointFlag, "https://" + s.server.Addr().String() + tlsPort, "--etcd-cafile", s.ca.File(),
		"--etcd-certfile", cert, "--etcd-keyfile", key, "--etcd-username", user, "--etcd-password", "secret",
	}, args...)...)
}

// start runs a daemon. A failed test shows its output.
func (s *site) start(h *netlab.Host, name string, cmd *exec.Cmd) *netlab.Process {
	log := must(os.Create(filepath.Join(s.dir, name+".log")))
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	s.Cleanup(func() {
		if s.Failed() {
			s.Logf("%s:\n%s", name, must(os.ReadFile(log.Name())))
		}
	})
	return must(h.Start(cmd, nil))
}

func (s *site) output(h *netlab.Host, cmd *exec.Cmd) string {
	var out []byte
	if err := h.Do(func() (err error) { out, err = cmd.CombinedOutput(); return err }); err != nil {
		return fmt.Sprintf("%s%v", out, err)
	}
	return string(out)
}

func (s *site) shell(h *netlab.Host, script string) func() string {
	return func() string { return s.output(h, exec.Command("sh", "-ec", script)) }
}

func (s *site) awaitText(pattern string, get func() string) {
	s.Helper()
	await(s, pattern, func(context.Context) error {
		if got := get(); !regexp.MustCompile(pattern).MatchString(got) {
			return fmt.Errorf("got %q", got)
		}
		return nil
	})
}

// keys returns a line for each key with a prefix.
func (s *site) keys(prefix string) func() string {
	return func() (all string) {
		for _, e := range must(s.root.Get(s.Context(), prefix, clientv3.WithPrefix())).Kvs {
			all += fmt.Sprintf("%s leased=%t %s\n", strings.TrimPrefix(string(e.Key), prefix), e.Lease != 0, e.Value)
		}
		return all
	}
}

func TestFlanneldReplacesFlannelHostByHostOnEtcd(t *testing.T) {
	program(t, "ping")
	s := newSite(t, "./cmd/flanneld")
	const subnets = "/coreos.com/network/subnets/"
	s.put("/coreos.com/network/config", `{"Network": "10.5.0.0/16", "Backend": {"Type": "vxlan"}}`)

	// Both hosts have the device and the lease of flannel 0.29. The first one stays so.
	var hosts [3]*netlab.Host
	for n := 1; n <= 2; n++ {
		h := must(s.network.AddHost(fmt.Sprint("h", n)))
		s.awaitText(`^$`, s.shell(h, fmt.Sprintf(`ip link add flannel.1 address 02:00:00:00:00:0%d mtu 1400 up type vxlan id 1 local %s dev eth0 dstport 8472 nolearning
			ip address add 10.5.%[1]d.0/32 dev flannel.1`, n, h.Addr())))
		value := `{"PublicIP":"%s","PublicIPv6":null,"BackendType":"vxlan","BackendData":{"VNI":1,"VtepMAC":"02:00:00:00:00:0%d"}}`
		s.put(fmt.Sprintf("%s10.5.%d.0-24", subnets, n), fmt.Sprintf(value, h.Addr(), n), clientv3.WithLease(must(s.root.Grant(t.Context(), 86400)).ID))
		hosts[n] = h
	}
	s.awaitText(`^$`, s.shell(hosts[1], `ip neigh add 10.5.2.0 lladdr 02:00:00:00:00:02 dev flannel.1
		bridge fdb add 02:00:00:00:00:02 dev flannel.1 dst `+hosts[2].Addr().String()+`
		ip route add 10.5.2.0/24 via 10.5.2.0 dev flannel.1 onlink`))
	launch := func(name string, h *netlab.Host) {
		s.start(h, name, s.command("flanneld", "--etcd-endpoints", "flannel",
			"--iface", h.Addr().String(), "--subnet-file", s.dir+"/"+name+".env", "--state-dir", s.dir+"/"+name))
	}
	launch("h2", hosts[2])
	reachesFirst := s.shell(hosts[2], "ping -c 1 -W 1 10.5.1.0")
	s.awaitText(" 1 received", reachesFirst)
	const both = `^10.5.1.0-24 leased=true .*\n10.5.2.0-24 leased=true \{"PublicIP":"[\d.]+",.*"BackendType":"vxlan","BackendData":\{.*"VtepMAC":"02:00:00:00:00:02".*\n$`
	s.awaitText(both, s.keys(subnets))

	s.disturb()
	must(s.root.Revoke(t.Context(), clientv3.LeaseID(must(s.root.Get(t.Context(), subnets+"10.5.2.0-24")).Kvs[0].Lease)))
	s.awaitText(both, s.keys(subnets))
	s.awaitText(" 1 received", reachesFirst)

	third := must(s.network.AddHost("h3"))
	launch("h3", third)
	s.awaitText(" 1 received", s.shell(third, "ping -c 1 -W 1 10.5.2.0"))
	must(s.root.Delete(t.Context(), subnets+"10.5.1.0-24"))
	s.awaitText(`^$`, s.shell(hosts[2], "ip route show 10.5.1.0/24"))
}

// startLogind starts a private bus with a stand-in for logind. The channel reports each request to reboot.
func (s *site) startLogind() (address string, reboots <-chan struct{}) {
	t := s.T
	address = "unix:path=" + t.TempDir() + "/bus"
	s.start(s.server, "bus", exec.Command(program(t, "dbus-daemon"), "--session", "--nofork", "--address", address))
	var bus *dbus.Conn
	await(t, "the bus", func(context.Context) (err error) {
		bus, err = dbus.Connect(address)
		return err
	})
	t.Cleanup(func() { bus.Close() })
	asked := make(chan struct{}, 100)
	none := func() ([]struct{ Name string }, *dbus.Error) { return nil, nil }
	must(0, bus.ExportMethodTable(map[string]any{
		"ListInhibitors": none,
		"ListSessions":   none,
		"Reboot":         func(bool) *dbus.Error { asked <- struct{}{}; return nil },
	}, "/org/freedesktop/login1", "org.freedesktop.login1.Manager"))
	must(bus.RequestName("org.freedesktop.login1", 0))
	return address, asked
}

func TestLocksmithdTakesItsTurnOnEtcd(t *testing.T) {
	s := newSite(t, "./cmd/locksmithd", "./cmd/locksmithctl")
	bus, reboots := s.startLogind()
	h, root := must(s.network.AddHost("h")), t.TempDir()
	must(0, os.Mkdir(root+"/etc", 0o755))
	must(0, os.WriteFile(root+"/etc/machine-id", []byte("mine\n"), 0o644))
	must(0, os.WriteFile(root+"/systemctl", []byte("#!/bin/sh\necho running\n"), 0o755))
	command := func(program string, args ...string) *exec.Cmd {
		cmd := s.command(program, "--endpoint", "locksmith", args...)
		cmd.Env = []string{"PATH=" + root + ":/usr/bin:/bin", "LOCKSMITH_ROOT=" + root, "DBUS_SYSTEM_BUS_ADDRESS=" + bus}
		return cmd
	}
	control := func(args ...string) func() string {
		return func() string { return s.output(h, command("locksmithctl", args...)) }
	}
	log := func() string { return string(must(os.ReadFile(s.dir + "/locksmithd.log"))) }

	s.awaitText(`^$`, control("lock", "--ttl", "1h", "other"))
	daemon := s.start(h, "locksmithd", command("locksmithd", "--strategy", "etcd-lock", "--need-reboot-command", "true"))
	s.awaitText("semaphore is at 0", log)
	s.disturb()
	if len(reboots) > 0 {
		t.Fatal("the machine has rebooted without a slot")
	}
	s.awaitText(`^$`, control("unlock", "other"))
	s.awaitText("1", func() string { return fmt.Sprint(len(reboots)) })
	daemon.Kill()
	s.awaitText(`Available: 0\n(?s:.*)\nmine\n`, control("status"))

	// The lease goes while the machine is down. That halts all reboots.
	for _, lease := range must(s.root.Leases(t.Context())).Leases {
		must(s.root.Revoke(t.Context(), lease.ID))
	}
	s.disturb()
	if got := control("lock", "other")(); !strings.Contains(got, "exit status") {
		t.Fatalf("another machine has got a slot: %q", got)
	}
	s.start(h, "locksmithd", command("locksmithd", "--strategy", "etcd-lock"))
	s.awaitText("Unlocked existing lock", log)
	s.awaitText("halted: mine: did not complete its reboot", control("status"))
	control("resume")()
	s.awaitText(`Available: 1\n`, control("status"))
}

func TestFleetdRefusesEtcd(t *testing.T) {
	s := newSite(t, "./cmd/fleetd")
	s.awaitText("has no v2 API.*fleetd needs that API.*\nexit status 1", func() string {
		return s.output(s.server, s.command("fleetd", "--etcd-servers", "root"))
	})
}
