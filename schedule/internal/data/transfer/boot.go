//go:build linux

package transfer

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/schedule/internal/data/pool"
)

// Boot keeps the mounts of all places in an fstab, and a unit of systemd that makes them. So the files are at their usual
// paths also after a boot without the daemon. Both files go with the last mount.
//
// The units need neither file, because Attach comes before their start. So a failure only goes into the log.
type Boot struct {
	Pool *pool.Pool
	// UnitDir is the folder for the units of the administrator.
	UnitDir string
	Logger  *slog.Logger

	mu sync.Mutex // held from the read of the fstab until its write
}

const bootUnit = "strake-pool.service"

// bootUnitText gets the folder of the pool, the command that mounts its image, and the fstab.
const bootUnitText = `# Strake has written this file, and removes it when no volume is in the pool.
[Unit]
Description=Volumes in the pool of Strake
Before=strake.service
RequiresMountsFor=%[1]s

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c '[ ! -e %[1]s.img ] || mountpoint -q %[1]s || %[2]s'
ExecStart=/bin/mount --all --fstab %[3]s

[Install]
WantedBy=multi-user.target
`

func (b *Boot) fstab() string { return b.Pool.Dir + ".fstab" }

func (b *Boot) add(next bind) {
	b.change(func(all []bind) []bind {
		if i := slices.IndexFunc(all, func(o bind) bool { return o.target == next.target }); i >= 0 {
			all[i] = next
			return all
		}
		return append(all, next)
	})
}

// remove drops the mount of a place, and its shield.
func (b *Boot) remove(place string) {
	b.change(func(all []bind) []bind { return without(all, place) })
}

// forget is remove for a place that has lost its mount, unless it shows other data by now.
func (b *Boot) forget(lost bind) {
	b.change(func(all []bind) []bind {
		if !slices.Contains(all, lost) {
			return all
		}
		return without(all, lost.target)
	})
}

func without(all []bind, place string) []bind {
	return slices.DeleteFunc(all, func(o bind) bool { return o.target == place || o == shieldOf(place) })
}

// mountAll does what the unit does.
func (b *Boot) mountAll() {
	b.change(func(all []bind) []bind {
		for _, m := range all {
			if err := m.mount(); err != nil {
				b.Logger.Warn("failed to show a volume at its path", "err", err)
			}
		}
		return all
	})
}

func (b *Boot) change(edit func([]bind) []bind) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	before, err := b.read()
	if err == nil {
		if after := edit(slices.Clone(before)); !slices.Equal(before, after) {
			err = b.write(after)
		}
	}
	if err != nil {
		b.Logger.Warn("failed to record the mounts of the pool for the next boot", "err", err)
	}
}

func (b *Boot) read() (all []bind, _ error) {
	text, err := os.ReadFile(b.fstab())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for line := range strings.Lines(string(text)) {
		if fields := strings.Split(line, " "); len(fields) > 2 && strings.HasPrefix(line, "/") {
			all = append(all, bind{pool.Unescape(fields[0]), pool.Unescape(fields[1])})
		}
	}
	return all, err
}

func (b *Boot) write(all []bind) error {
	unitFile := filepath.Join(b.UnitDir, bootUnit)
	link := filepath.Join(b.UnitDir, "multi-user.target.wants", bootUnit)
	if len(all) == 0 {
		return errors.Join(os.RemoveAll(link), os.RemoveAll(unitFile), os.RemoveAll(b.fstab()))
	}
	table := "# Strake has written this file for " + bootUnit + ".\n"
	for _, m := range all {
		options := "bind,nofail"
		if m.isShield() {
			options = "rbind,ro,nofail"
		}
		table += fmt.Sprintln(pool.Escape(m.source), pool.Escape(m.target), "none", options)
	}
	options := atomicfile.Options{Mode: 0o644, Sync: true}
	if err := atomicfile.Write(b.fstab(), strings.NewReader(table), options); err != nil || exists(link) {
		return err
	}
	text := fmt.Sprintf(bootUnitText, b.Pool.Dir, strings.Join(b.Pool.MountCommand(), " "), b.fstab())
	if err := cmp.Or(os.MkdirAll(filepath.Dir(link), 0o755), atomicfile.Write(unitFile, strings.NewReader(text), options)); err != nil {
		return err
	}
	return os.Symlink(unitFile, link)
}
