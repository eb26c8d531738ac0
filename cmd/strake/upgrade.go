package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv/trust"
)

// upgradeCmd takes these steps for each machine that runs another version:
//
//  1. Check that all members of the store are healthy, so that a restart keeps the quorum.
//  2. Send the program. The daemon checks that it runs there and accepts the configuration.
//  3. The daemon starts switchScript, which restarts the service. The units keep running.
//  4. Wait until the new daemon is ready. If it is not, leave the other machines as they are.
type upgradeCmd struct {
	File string   `arg:"" optional:"" help:"New version of strake. Default: this program."`
	Only []string `placeholder:"NAME" help:"Upgrade only these machines."`
}

func (cmd upgradeCmd) Run(ctx context.Context, c *client) error {
	content, err := os.ReadFile(cmp.Or(cmd.File, ownProgram))
	if err != nil {
		return err
	}
	if err := c.id.Refresh(ctx, c.node.Store()); err != nil {
		return err
	}
	machines := slices.DeleteFunc(slices.Clone(c.id.Machines()), func(m trust.Machine) bool {
		return len(cmd.Only) > 0 && !slices.Contains(cmd.Only, m.Name)
	})
	if len(machines) < len(cmd.Only) {
		return errors.New("--only names a machine that is not in the cluster, see strake status")
	}
	for _, m := range slices.Backward(machines) { // the latest machines are usually spares
		if err := c.upgrade(ctx, m, content); err != nil {
			return fmt.Errorf("upgrade stopped at %s: %w", m.Name, err)
		}
	}
	return nil
}

func (c *client) upgrade(ctx context.Context, m trust.Machine, content []byte) error {
	hash := fmt.Sprintf("%x", sha256.Sum256(content))
	old, err := c.report(ctx, m)
	if err != nil {
		return err
	}
	if old.Program == hash {
		fmt.Printf("%s runs %s already.\n", m.Name, old.version())
		return nil
	}
	if err := checkMembers(ctx, c.node); err != nil {
		return err
	}
	progress("Upgrading %s", m.Name)
	// The restart may close the connection before the response.
	if err := c.call(ctx, m, http.MethodPut, programPath, content, nil); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 4*time.Minute)
	defer cancel()
	var now report
	err = poll(ctx, func() (err error) {
		if now, err = c.checkReady(ctx, m); err == nil && (now.PID == old.PID || now.Switching) {
			err = errors.New("the restart is not complete")
		}
		return err
	})
	if err == nil && now.Program != hash {
		err = errors.New("the new version failed to start, and the old one runs again")
	}
	if err != nil {
		return fmt.Errorf("%w\nOn %s, see: journalctl -u strake", err, m.Name)
	}
	fmt.Printf("%s now runs %s.\n", m.Name, now.version())
	return nil
}

// switchScript replaces the program $1. It runs outside of strake.service, and restores the old program
// if the new daemon does not get ready. The job mode spares units with Requires=etcd.service a restart.
const switchScript = `
program=$1; shift
restart() { sync "$(dirname "$program")"; systemctl restart --job-mode=ignore-requirements strake.service; }
mv "$program.new" "$program" && restart && "$program.old" await-ready "$@" && exec rm "$program.old"
mv "$program.old" "$program" && restart`

// awaitReadyCmd waits until the daemon of this machine is ready.
type awaitReadyCmd struct {
	Parts []part `arg:"" optional:"" help:"Parts that must work."`
}

func (cmd awaitReadyCmd) Run(ctx context.Context, c *client) error {
	_, err := c.awaitReady(ctx, cmd.Parts...)
	return err
}

// isSwitching reports whether switchScript is running.
func isSwitching() bool {
	_, err := os.Stat("/run/strake-upgrade") // its RuntimeDirectory
	return err == nil
}

func (d *daemon) receiveProgram(w http.ResponseWriter, r *http.Request) {
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(time.Hour)) // for slow networks
	if err := d.switchProgram(r); err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	d.log.Info("restarting with a new version", "client", r.RemoteAddr)
	w.WriteHeader(http.StatusNoContent)
}

func (d *daemon) switchProgram(r *http.Request) error {
	d.upgrading.Lock()
	defer d.upgrading.Unlock()
	ctx, path := r.Context(), d.program.path
	if isSwitching() {
		return errors.New("another upgrade is running")
	}
	if err := d.id.Refresh(ctx, d.node.Store()); err != nil { // the body fails if the sender is revoked
		return err
	}
	if err := writeProgram(path+".new", r.Body); err != nil {
		return err
	}
	if err := execute(ctx, path+".new", "config"); err != nil {
		return errors.Join(fmt.Errorf("the new version does not run there: %w", err), os.Remove(path+".new"))
	}
	if err := copyOwnProgram(path + ".old"); err != nil {
		return err
	}
	command := []string{"systemd-run", "--unit=strake-upgrade", "--collect", "--service-type=exec", "--property=RuntimeDirectory=strake-upgrade", "sh", "-c", switchScript, "sh", path}
	for _, p := range []part{partNetwork, partDNS, partResolver} {
		if d.report().Failures[p] == "" {
			command = append(command, string(p))
		}
	}
	return execute(ctx, command...)
}
