//go:build linux

package install

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

// The files of a switch to another version.
const (
	// switchDir is the RuntimeDirectory of switchScript.
	switchDir = "/run/strake-upgrade"
	// guardFile exists until the script has accepted or rejected the new version.
	guardFile    = serviceFile + ".d/upgrade.conf"
	baselineFile = "/run/strake-upgrade.json"
	// failureFile has the reason of the last rollback.
	failureFile = "/run/strake-upgrade.failed"
	// candidateSuffix ends the path of the new program until the switch. All versions use it.
	candidateSuffix = ".new"
)

// switchScript replaces the program $1. It runs outside of strake.service. The old program judges the
// new daemon, and returns if that fails its trial. The job mode spares units with Requires=etcd.service a
// restart.
const switchScript = `
program=$1
restart() { sync "$(dirname "$program")"; systemctl restart --job-mode=ignore-requirements strake.service; }
decide() { rm ` + guardFile + `; sync ` + serviceFile + `.d; systemctl daemon-reload; }
if mv "$program.new" "$program" && restart && "$program.old" try-version; then
	decide
	exec rm "$program.old"
fi
test -e ` + failureFile + ` || echo "failed to start" >` + failureFile + `
mv "$program.old" "$program" && restart
decide
"$program" try-version --repair`

// guardText restores the old program if a power cut or a reboot has ended switchScript. The service finds
// its program in one of these folders.
const guardText = `# Written by strake upgrade, and removed when it ends.
[Service]
ExecStartPre=-/bin/sh -c 'test -d ` + switchDir + ` || test ! -e ` + guardFile + ` || { \
	for d in ` + programDirs + `; do test ! -e $$d/strake.old || mv $$d/strake.old $$d/strake; done; \
	echo "was interrupted in its trial" >` + failureFile + `; sync; rm ` + guardFile + `; }'
`

// isSwitching reports whether switchScript is running.
func isSwitching() bool { return exists(switchDir) }

// checkFinal returns an error while this version may be rolled back.
func checkFinal() error {
	switch {
	case isSwitching():
		return errors.New("another upgrade is running")
	case exists(guardFile):
		return errInterrupted
	}
	return nil
}

var errInterrupted = errors.New("the last upgrade was interrupted: to roll it back, run: systemctl daemon-reload && systemctl restart strake")

// Replace implements [node.Program]. It checks that the file runs here, accepts the configuration and
// supports the level of the cluster, and then starts the switch outside of the service.
func (p *Program) Replace(ctx context.Context, c *node.Client, content io.Reader) (err error) {
	p.upgrading.Lock()
	defer p.upgrading.Unlock()
	path := p.path
	if err := checkFinal(); err != nil {
		return err
	}
	if err := writeProgram(path+candidateSuffix, content); err != nil {
		return err
	}
	defer func() {
		if err != nil && !isSwitching() {
			err = errors.Join(err, os.RemoveAll(guardFile), os.RemoveAll(path+candidateSuffix), os.RemoveAll(path+".old"))
		}
	}()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	if err := command.Execute(ctx, path+candidateSuffix, "config"); err != nil {
		return fmt.Errorf("the new version does not run there: %w", err)
	}
	clusterLevel := c.Identity().Level()
	if err := command.Execute(ctx, path+candidateSuffix, "config", fmt.Sprint("--level=", clusterLevel)); err != nil {
		return fmt.Errorf("that version is too old for cluster level %d: to go back, restore a backup from before the upgrade", clusterLevel)
	}
	if err := p.prepareSwitch(ctx, c); err != nil {
		return err
	}
	return command.Execute(ctx, "systemd-run", "--unit=strake-upgrade", "--collect", "--service-type=exec",
		"--property=RuntimeDirectory="+filepath.Base(switchDir), "sh", "-c", switchScript, "sh", path)
}

// CheckCandidate returns an error if an upgrade is about to switch to this program, and the machine still needs version
// 0.5.0. The daemon of each version runs "config" with the new program, so that an earlier one stops its upgrade, too.
func CheckCandidate() error {
	path, err := os.Executable()
	if err != nil || !strings.HasSuffix(path, "/strake"+candidateSuffix) {
		return nil
	}
	id, err := trust.Load(StateDir)
	if err != nil {
		return ignoreNotExist(err)
	}
	return level.CheckBase(id.Level())
}

// prepareSwitch writes the files for the trial and for the way back.
func (p *Program) prepareSwitch(ctx context.Context, c *node.Client) error {
	baseline, err := c.Baseline(ctx)
	if err != nil {
		return err
	}
	before, _ := json.Marshal(baseline) // cannot fail
	err = errors.Join(os.WriteFile(baselineFile, before, 0o600), os.RemoveAll(failureFile), copyOwnProgram(p.path+".old"))
	if err != nil {
		return err
	}
	return writeGuard(ctx)
}

func writeGuard(ctx context.Context) error {
	if err := writeUnit(guardFile, []byte(guardText)); err != nil {
		return err
	}
	return command.Execute(ctx, "sync", filepath.Dir(serviceFile)) // the folder of guardFile may be new
}
