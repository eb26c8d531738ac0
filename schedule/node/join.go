//go:build linux

package node

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/access/grant"
	"github.com/strakeproject/strake/schedule/internal/machine/hostinfo"
)

// Invite lets one machine join a cluster. Keep it secret.
type Invite struct {
	// Address is the IP address or the host name of the machine that has made the invite.
	Address string
	Token   string
}

// Invite returns an invite for Config.Join. It works once, until ttl has passed, and while this machine runs.
func (c *Client) Invite(ctx context.Context, ttl time.Duration) (Invite, error) {
	if err := c.refresh(ctx); err != nil {
		return Invite{}, err
	}
	token, err := c.id.NewToken(ctx, c.Store(), ttl)
	if err != nil {
		return Invite{}, err
	}
	return Invite{c.id.Self().Addr.String(), token.String()}, c.record(ctx, nil, "made the join token "+grant.JoinPrefix+token.ID())
}

// ErrNoAddress means that Config.Self.Addr has no default on this host. Set it.
var ErrNoAddress = errors.New("this machine has no default route for IPv4")

// ErrTokenUnused marks the errors of a join that has failed before it has spent its token. A retry is safe.
var ErrTokenUnused = errors.New("This attempt has changed nothing, and has not used the token") //nolint:staticcheck // a line of its own

// Init makes a new machine in cfg.Dir without running it: it joins the cluster of cfg.Join, or creates one.
// The directory must be empty or missing, and stays so after an error. A missing one appears complete or not
// at all, also in a power cut. If a join is interrupted, the cluster may list the machine: see [Client.Remove].
//
// Init first checks the network. If that fails, neither side has changed: see [ErrTokenUnused]. The error has the
// next step after its first line.
func Init(ctx context.Context, cfg Config) error { return initWith(ctx, cfg, "") }

// initWith is Init. With a keyFile, a join is safe to retry.
func initWith(ctx context.Context, cfg Config, keyFile string) error {
	if cfg.Join == (Invite{}) {
		return cfg.enter(ctx, nil, cfg.create)
	}
	token, err := trust.ParseToken(cfg.Join.Token)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	hasPassed := false
	err = cfg.enter(ctx, nil, func(ctx context.Context) (*trust.Identity, error) {
		cfg.Progress("Checking the network to " + cfg.joinAddr())
		measured, err := cfg.checkJoin(ctx, token)
		if err != nil {
			return nil, err
		}
		hasPassed = true
		id, err := cfg.spendToken(ctx, token, keyFile)
		if err == nil {
			cfg.proposeTiming(measured, friend.Of(id).Timing())
		}
		return id, err
	})
	if err != nil && !hasPassed {
		return fmt.Errorf("%w\n%w", err, ErrTokenUnused)
	}
	return err
}

func (c *Config) spendToken(ctx context.Context, token trust.Token, keyFile string) (*trust.Identity, error) {
	if keyFile != "" {
		return trust.JoinResumable(ctx, c.Dir, c.joinAddr(), token, c.Self, keyFile)
	}
	return trust.Join(ctx, c.Dir, c.joinAddr(), token, c.Self)
}

func (c *Config) create(ctx context.Context) (*trust.Identity, error) {
	if err := c.checkNewCluster(); err != nil {
		return nil, err
	}
	return cluster.Create(ctx, c.cluster(), c.Self, c.Members)
}

func (c *Config) joinAddr() string { return net.JoinHostPort(c.Join.Address, fmt.Sprint(c.Ports.API)) }

// enter is the one way into a cluster. It changes c.
//
//  1. If Dir is missing, Dir becomes a new directory beside it, which gets the right name in step 4.
//  2. It completes and checks the configuration, before a token is spent.
//  3. The callback fills Dir.
//  4. It marks the machine as new.
//  5. Node.completeEntry finds the mark when the machine runs for the first time.
func (c *Config) enter(ctx context.Context, mark []byte, fill func(context.Context) (*trust.Identity, error)) (err error) {
	if err := c.fill(); err != nil {
		return err
	}
	home := filepath.Clean(c.Dir)
	removeAttempts(home)
	if _, err := os.Stat(home); errors.Is(err, fs.ErrNotExist) {
		c.Dir = home + ".enroll-" + rand.Text()
		defer os.RemoveAll(c.Dir)
	}
	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return err
	}
	// Without the lock, a failed call could delete the files of a concurrent one.
	dir, err := lockDir(c.Dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	if names, err := dir.Readdirnames(0); err != nil || len(names) > 0 {
		return cmp.Or(err, fmt.Errorf("a new machine needs an empty directory, and %s has files", c.Dir))
	}
	if err := c.checkSocket(); err != nil {
		return err
	}
	if err := c.describe(ctx); err != nil {
		return err
	}
	if err := c.checkPorts(ctx); err != nil {
		return err
	}
	if _, err = fill(ctx); err == nil {
		err = c.found.save(c.Dir)
	}
	if err == nil {
		err = atomicfile.Write(filepath.Join(c.Dir, newFile), bytes.NewReader(mark), atomicfile.Options{Mode: 0o600, Sync: true})
	}
	if err != nil {
		entries, _ := os.ReadDir(c.Dir) // the next call reports what remains
		for _, e := range entries {
			err = errors.Join(err, os.RemoveAll(filepath.Join(c.Dir, e.Name())))
		}
		return err
	}
	for _, sentence := range c.notes {
		c.Notify(sentence)
	}
	if filepath.Clean(c.Dir) == home {
		return nil
	}
	if err := os.Rename(c.Dir, home); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(home))
}

// removeAttempts deletes the keys of interrupted calls of enter. Their machines have never run.
func removeAttempts(home string) {
	attempt := regexp.MustCompile(`^` + regexp.QuoteMeta(filepath.Base(home)) + `\.enroll(-[A-Z2-7]{26,})?$`)
	entries, _ := os.ReadDir(filepath.Dir(home)) // the parent may be missing
	for _, e := range entries {
		if !attempt.MatchString(e.Name()) {
			continue
		}
		if dir, err := lockDir(filepath.Join(filepath.Dir(home), e.Name())); err == nil {
			_ = os.RemoveAll(dir.Name()) // the next call tries again
			_ = dir.Close()              // nothing is written
		}
	}
}

// completeEntry lets a new machine take units: an earlier HandOver may have drained a machine with its ID.
// The units that this drain has moved stay where they are. After a restore, it removes the registrations
// and unit states of the old machines, which would look alive until they expire.
func (n *Node) completeEntry(ctx context.Context) error {
	if !n.cfg.has(newFile) {
		return nil
	}
	if mark, err := os.ReadFile(filepath.Join(n.cfg.Dir, newFile)); err != nil || len(mark) > 0 {
		if err = cmp.Or(err, n.pauseData(ctx, mark)); err != nil {
			return err
		}
	}
	if len(n.id.Machines()) == 1 {
		registered, err := n.registry.Machines(ctx)
		for _, m := range registered {
			if err == nil && n.machineByID(m.ID).ID == "" {
				err = n.registry.Evict(ctx, m.ID)
			}
		}
		if err != nil {
			return err
		}
	}
	if self := n.id.Self(); !self.Witness {
		if err := n.registry.DismissDrain(ctx, self.ID); err != nil {
			return err
		}
		if err := n.fleet.Undrain(ctx, self.ID); err != nil {
			return err
		}
	}
	if err := os.Remove(filepath.Join(n.cfg.Dir, newFile)); err != nil {
		return err
	}
	return atomicfile.SyncDir(n.cfg.Dir) // a mark that returned would end a later drain
}

// lockDir opens a directory, and locks it until it is closed. It does not wait.
func lockDir(path string) (*atomicfile.LockedFile, error) {
	return atomicfile.Lock(path, os.O_RDONLY, 0)
}

// describe sets the defaults of Self.
func (c *Config) describe(ctx context.Context) error {
	var id [16]byte
	rand.Read(id[:])
	host, err := hostinfo.Describe(hex.EncodeToString(id[:]))
	if c.Systemd != nil && c.Self.ID == "" {
		host, err = hostinfo.Read()
	}
	if err != nil {
		return err
	}
	if c.Join.Address != "" {
		route, err := new(net.Dialer).DialContext(ctx, "udp", c.joinAddr()) // sends nothing
		if err != nil {
			return fmt.Errorf("find the route to %s: %w", c.Join.Address, err)
		}
		defer route.Close()
		host.PublicIP = route.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	}
	hostname, _ := os.Hostname() // package trust refuses an empty name
	c.Self = trust.Machine{Name: cmp.Or(c.Self.Name, hostname), ID: cmp.Or(c.Self.ID, host.ID), Addr: c.Self.Addr, Witness: c.Self.Witness}
	return c.chooseAddress(host.PublicIP)
}

// checkPorts runs before a join spends the token.
func (c *Config) checkPorts(ctx context.Context) error {
	local := c.localAddr()
	all := []string{netip.AddrPortFrom(local, c.Ports.Client).String(), netip.AddrPortFrom(local, c.Ports.Peer).String()}
	all = append(all, c.apiAddrs(local)...)
	if c.Gateway != nil {
		all = slices.Insert(all, 0, c.gatewayAddr())
	}
	// A child that began now would keep the ports until its exec, and the node could not open them.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	for _, address := range all {
		l, err := sockets.Listen(ctx, address)
		if err != nil {
			return fmt.Errorf("strake needs this port: %w", err)
		}
		defer l.Close()
	}
	return nil
}

// checkSocket fails if another daemon serves the socket. The node would take the socket, and stop that daemon's units.
func (c *Config) checkSocket() error {
	if c.Socket == "" {
		return nil
	}
	conn, err := net.DialTimeout("unix", c.Socket, time.Second)
	if err != nil {
		return nil
	}
	conn.Close()
	return fmt.Errorf("%s is in use, so fleetd runs on this machine: disable it first", c.Socket)
}
