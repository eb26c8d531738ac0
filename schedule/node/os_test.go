//go:build linux

package node_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/reboot/updateengine"
	"github.com/strakeproject/strake/schedule/node"
)

// image is a disk and a server in memory.
type image struct {
	mu     sync.Mutex
	disk   rollout.Versions
	newest string
}

func (im *image) locked(do func()) error {
	im.mu.Lock()
	defer im.mu.Unlock()
	do()
	return nil
}

func (im *image) Versions(context.Context) (v rollout.Versions, err error) {
	err = im.locked(func() { v = im.disk })
	return v, err
}

func (im *image) Available(context.Context, string) (version string, _ int64, err error) {
	if err = im.locked(func() { version = im.newest }); version == "" {
		err = errors.New("<server> is down")
	}
	return version, 1234, err
}

func (im *image) Stage(_ context.Context, _, version string, _ func(float64)) error {
	return im.locked(func() { im.disk.Next = version })
}

func (im *image) Reject(context.Context) error {
	return im.locked(func() { im.disk.Next = im.disk.Previous })
}

func (im *image) Disarm(context.Context) error {
	return im.locked(func() { im.disk.Next, im.disk.Failed = "", "" })
}

func (im *image) Bless(context.Context) error { return im.locked(func() { im.disk.Trial = false }) }

// systemBus guards the variable with the address of the system bus.
var systemBus sync.Mutex

// startBus gives the test a system bus of its own.
func startBus(t testing.TB) *updateengine.Conn {
	systemBus.Lock()
	t.Cleanup(systemBus.Unlock)
	daemon := exec.Command("dbus-daemon", "--session", "--nofork", "--print-address")
	out := must(daemon.StdoutPipe())
	if err := daemon.Start(); err != nil {
		t.Skip("needs dbus-daemon")
	}
	t.Cleanup(func() { _, _ = daemon.Process.Signal(syscall.SIGTERM), daemon.Wait() })
	check(os.Setenv("DBUS_SYSTEM_BUS_ADDRESS", strings.TrimSpace(must(bufio.NewReader(out).ReadString('\n')))))
	return must(updateengine.Dial(t.Context()))
}

func (im *image) config() node.OSConfig {
	settings := func() (rollout.Settings, error) { return rollout.Settings{Server: "server"}, nil }
	return node.OSConfig{Image: im, Settings: settings}
}

// inBackground runs a service until stop is called, or the test ends.
func inBackground(t testing.TB, service func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { check(service(ctx)) })
	stop = func() { cancel(); running.Wait() }
	t.Cleanup(stop)
	return stop
}

// serveUpdates runs the update service until the returned function is called.
func serveUpdates(t testing.TB, cfg node.Config, im *image, conn *updateengine.Conn) (stop func()) {
	stop = inBackground(t, func(ctx context.Context) error {
		// The bus may not have released the name of the last service yet.
		return wait.Until(ctx, func() error { return node.RunOSUpdates(ctx, cfg, im.config()) })
	})
	check(wait.Until(limited(t), func() error { _, err := conn.Status(t.Context()); return err }))
	return stop
}

// runUpdates is serveUpdates for the fake clock.
func runUpdates(t testing.TB, cfg node.Config, im *image) (stop func()) {
	stop = inBackground(t, func(ctx context.Context) error { return node.RunOSUpdatesWithoutBus(ctx, cfg, im.config()) })
	synctest.Wait()
	return stop
}

func TestTheUpdateServiceOfAMachineAloneAnswersLikeUpdateEngine(t *testing.T) {
	t.Parallel()
	ctx, conn, im := limited(t), startBus(t), &image{disk: rollout.Versions{Running: "1"}}
	wantError(t, conn.Check(ctx), "does not run")
	serveUpdates(t, node.Config{Dir: t.TempDir() + "/none"}, im, conn)
	if got := must(conn.Status(ctx)); got != (updateengine.Status{CurrentOperation: "UPDATE_STATUS_IDLE", NewVersion: "0.0.0"}) {
		t.Errorf("got %v", got)
	}
	var last updateengine.Status
	update := func(newest string) (bool, error) {
		check(im.locked(func() { im.newest = newest }))
		return conn.Update(ctx, func(s updateengine.Status) { last = s })
	}
	_, err := update("")
	wantError(t, err, "is down")
	if must(update("1")) || !must(update("2")) || last.NewVersion != "2" || last.NewSize != 1234 {
		t.Errorf("got %v, want an update to version 2 only", last)
	}
	locksmith := updateengine.New(updateengine.Config{})
	go locksmith.Run(ctx)
	check(wait.Until(ctx, func() error { return locksmith.NeedsReboot(ctx) }))
	check(conn.Reset(ctx))
	for !locksmith.Withdrawn() && ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	if got := must(im.Versions(ctx)); got.Next != "" || ctx.Err() != nil {
		t.Errorf("after a reset, got %+v and %v", got, ctx.Err())
	}
}

func TestUpdatesShowInTheStatusAndOnThePage(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx := limited(t)
		cfg := config(t, "a")
		im := &image{disk: rollout.Versions{Running: "1"}}
		cfg.PageReaders = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
		a := start(t, cfg, nil)
		deployWeb(t, a, "")
		updates := a.OSUpdates("")
		wantError(t, updates.Check(ctx), node.ErrNoImage.Error())
		stop := runUpdates(t, cfg, im)
		boot := func(v rollout.Versions) {
			stop()
			im.disk = v
			stop = runUpdates(t, cfg, im)
		}
		awaitPage(t, a, cfg, `<th>a<td data-label="Version">1<.*stable<td data-label="Update">has not checked yet`)
		wantError(t, a.OSUpdates("beta").Pause(ctx), "no machine follows")
		_, err := updates.Rollback(ctx)
		wantError(t, err, "no version before 1 on the disk of a")
		wantError(t, updates.Check(ctx), "a: check for an update: <server> is down")
		awaitStatus(t, a, ".*; operating system of a: check for an update: <server> is down")
		awaitPage(t, a, cfg, "banner bad.*&lt;server&gt; is down")

		check(errors.Join(updates.Pause(ctx), im.locked(func() { im.newest = "2" })))
		wantError(t, updates.Check(ctx), "is paused")
		check(updates.Resume(ctx))
		awaitPage(t, a, cfg, "waits for its reboot into 2")
		check(exec.Command("grep", "-q", "web.service", cfg.Dir+"/before-update.json").Run())
		boot(rollout.Versions{Running: "2", Previous: "1", Trial: true})
		awaitPage(t, a, cfg, "Version.>2<.*on trial\n")
		boot(rollout.Versions{Running: "1", Failed: "2"})
		wantError(t, updates.Wait(ctx), "a: update to version 2 failed: the machine fell back to version 1")
		awaitStatus(t, a, ".*; reboots are halted since .*: a: update to version 2 failed.*")
		awaitPage(t, a, cfg, "strake os resume")
		if got := must(updates.Rollback(ctx)); got != "2" {
			t.Errorf("the rollback has condemned version %s", got)
		}
		check(updates.Wait(ctx))
		awaitStatus(t, a, "a up; web.service is working on a")
	})
}

func TestAMachineThatHasUpdatedBeforeItJoinedCanRollBack(t *testing.T) {
	t.Parallel()
	ctx, conn, cfg, im := limited(t), startBus(t), config(t, "a"), &image{disk: rollout.Versions{Running: "1"}}
	cfg.Dir += "/node"
	cfg.PageReaders = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	serveUpdates(t, cfg, im, conn)()
	a := start(t, cfg, nil)
	im.disk = rollout.Versions{Running: "2", Previous: "1"}
	serveUpdates(t, cfg, im, conn)
	awaitPage(t, a, cfg, `<th>a<td data-label="Version">2<`)
	if got := must(a.OSUpdates("").Rollback(ctx)); got != "2" {
		t.Errorf("the rollback has condemned version %s", got)
	}
	awaitPage(t, a, cfg, "waits for its reboot into 1")
}

func awaitPage(t testing.TB, n *node.Node, cfg node.Config, want string) {
	t.Helper()
	browser := http.Client{Transport: memnet.Transport(t, n.Identity().Client())}
	defer browser.CloseIdleConnections()
	if err := wait.Until(limited(t), func() error {
		response := must(browser.Get("https://" + netip.AddrPortFrom(cfg.Self.Addr, cfg.Ports.API).String()))
		defer response.Body.Close()
		if got := must(io.ReadAll(response.Body)); !regexp.MustCompile(want).Match(got) {
			return errors.New(string(got))
		}
		return nil
	}); err != nil {
		t.Fatalf("want %s, got %v", want, err)
	}
}
