//go:build linux

package systemd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/unit"
)

// This file changes the unit files that systemd reads. Each loaded unit is a file in Dir and a
// link to it, which systemd makes in its own directory.

// Load implements [unit.Runner]. It refuses a unit if the machine already has a unit file with
// this name that is not from the Runner, or if systemd could not parse the file, or a time of a timer.
func (r *Runner) Load(ctx context.Context, units ...unit.Unit) error {
	r.files.Lock()
	defer r.files.Unlock()
	var errs []error
	fail := func(name string, err error) {
		if err != nil {
			errs = append(errs, &unit.RunError{Op: "load", Unit: name, Err: err})
		}
	}

	changed := r.changedUnits(units)
	foreign, err := r.foreignFiles(ctx, changed)
	if err != nil {
		return fmt.Errorf("list unit files: %w", err)
	}
	var replaced, enabled, linked []string
	for _, u := range changed {
		err := cmp.Or(unit.CheckName(u.Name), checkFile(u.File), r.checkTimer(ctx, u))
		if path := foreign[u.Name]; path != "" {
			err = fmt.Errorf("this machine has another unit with this name: %s", path)
		}
		text := withPrecondition(r.textOf(u), r.Precondition(u.Name))
		if err == nil {
			err = writeFile(r.path(u.Name), text)
		}
		if err != nil {
			fail(u.Name, err)
			continue
		}
		if r.define(u, text) {
			replaced = append(replaced, u.Name)
		}
		if slices.ContainsFunc(u.File.Options(), func(o unit.Option) bool { return o.Section == "Install" }) {
			enabled = append(enabled, u.Name)
		} else {
			linked = append(linked, u.Name)
		}
	}
	if len(enabled)+len(linked) == 0 {
		return errors.Join(errs...)
	}

	r.linksChanged = time.Now()
	b := r.connection()
	batch(replaced, fail, func(names []string) error { // the new file may have another [Install] section
		_, err := b.DisableUnitFilesContext(ctx, names, true)
		return err
	})
	batch(enabled, fail, func(names []string) error {
		_, _, err := b.EnableUnitFilesContext(ctx, r.paths(names), true, true)
		return err
	})
	batch(linked, fail, func(names []string) error {
		_, err := b.LinkUnitFilesContext(ctx, r.paths(names), true, true)
		return err
	})
	names := append(enabled, linked...)
	if len(enabled) > 0 || needsReload(ctx, b, names) {
		if err := b.ReloadContext(ctx); err != nil {
			r.markDirty(names...) // run then forgets the units that systemd does not know
			return errors.Join(append(errs, fmt.Errorf("reload unit files: %w", err))...)
		}
	}
	r.markDirty(names...)
	// Ignore cancellation: this call also reads pending changes of other units, which would be
	// lost.
	r.readStates(context.WithoutCancel(ctx))
	for _, name := range names {
		if state := r.states.Get(name); state.Load == "error" {
			fail(name, errors.New(state.Error))
		}
	}
	return errors.Join(errs...)
}

// checkFile leaves out the line number, because the file may be a generated one.
func checkFile(f *unit.File) error {
	if e, ok := errors.AsType[*unit.OptionError](f.CheckText()); ok {
		return errors.New(e.Reason)
	}
	return nil
}

// needsReload reports whether systemd needs a daemon-reload to see the current files of the named
// units. A reload takes 100 ms or more, and since version 249 systemd finds new units without one.
func needsReload(ctx context.Context, b *bus, names []string) bool {
	known, err := b.ListUnitsByPatternsContext(ctx, nil, patterns(names))
	if err != nil {
		return true
	}
	for _, u := range known {
		old, err := b.GetUnitPropertyContext(ctx, u.Name, "NeedDaemonReload")
		if err != nil || old.Value.Value() != false {
			return true
		}
	}
	all, err := b.ListUnitsByNamesContext(ctx, names)
	return err != nil || slices.ContainsFunc(all, func(u dbus.UnitStatus) bool { return u.LoadState != "loaded" })
}

// restDelay is the time without a change of links before reloadAtRest acts.
const restDelay = 5 * time.Second

// reloadAtRest makes up for the reloads that Load and removeStopped have saved. After any change of a link, a newer
// systemd calls all units of the machine outdated until the next reload, and systemctl warns of that.
func (r *Runner) reloadAtRest(ctx context.Context) {
	if !r.files.TryLock() { // a Load is at work
		return
	}
	defer r.files.Unlock()
	if r.linksChanged.IsZero() || time.Since(r.linksChanged) < restDelay {
		return
	}
	r.linksChanged = time.Time{}
	b := r.connection()
	if !needsReload(ctx, b, []string{"init.scope"}) { // it has no file that could have changed
		return
	}
	if err := b.ReloadContext(ctx); err != nil {
		r.log.Warn("failed to reload unit files", "err", err)
	}
}

// patterns returns patterns for systemd that match only these names.
func patterns(names []string) []string {
	escaped := make([]string, len(names))
	for i, name := range names {
		escaped[i] = strings.ReplaceAll(name, `\`, `\\`)
	}
	return escaped
}

// File returns the file of a loaded unit, also if an earlier Runner has loaded it, or nil.
func (r *Runner) File(name string) *unit.File {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.units[name] == nil {
		return nil
	}
	f, err := unit.Parse([]byte(withPrecondition(r.units[name].text, "")))
	if err != nil { // the next Load replaces it
		return nil
	}
	return f
}

// changedUnits returns the units that are not loaded with the same file.
func (r *Runner) changedUnits(units []unit.Unit) []unit.Unit {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(units), func(u unit.Unit) bool {
		old := r.units[u.Name]
		same := old != nil && old.hash == u.File.Hash()
		if same {
			old.unloading = false
		}
		return same
	})
}

// define records a unit's new file. It reports whether the unit was already loaded.
func (r *Runner) define(u unit.Unit, text string) (replaced bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l, replaced := r.units[u.Name]
	if !replaced {
		l = &loaded{}
		r.units[u.Name] = l
	}
	l.hash, l.text, l.unloading = u.File.Hash(), text, false
	l.guarded = r.isGuarded(u.Name, l.text)
	return replaced
}

// foreignFiles returns the unit files of the machine that have the name of one of the units, but
// are not links to Dir.
func (r *Runner) foreignFiles(ctx context.Context, units []unit.Unit) (map[string]string, error) {
	if len(units) == 0 {
		return nil, nil
	}
	var names []string
	for _, u := range units {
		names = append(names, u.Name)
	}
	found, err := r.connection().ListUnitFilesByPatternsContext(ctx, nil, patterns(names))
	if err != nil {
		return nil, err
	}
	foreign := map[string]string{}
	for _, f := range found {
		name := filepath.Base(f.Path)
		if target, err := os.Readlink(f.Path); err != nil || target != r.path(name) {
			foreign[name] = f.Path
		}
	}
	return foreign, nil
}

// batch runs an operation on all units in one call. If the call fails, batch retries the units one
// by one to report which of them are at fault.
func batch(names []string, fail func(name string, err error), do func(names []string) error) {
	if len(names) == 0 || do(names) == nil {
		return
	}
	for _, name := range names {
		fail(name, do([]string{name}))
	}
}

// writeFile replaces a file in one step. It creates missing directories. Calls may overlap, as the renewals of leases do.
func writeFile(path, text string) error {
	return atomicfile.Write(path, strings.NewReader(text), atomicfile.Options{Mode: 0o644, DirMode: 0o755, Umask: true})
}

func (r *Runner) paths(names []string) []string {
	paths := make([]string, len(names))
	for i, name := range names {
		paths[i] = r.path(name)
	}
	return paths
}

// restoreInterval is the time between two checks for deleted files.
const restoreInterval = 2 * time.Second

// dirTimes saves the look at each file while their directories do not change.
type dirTimes struct {
	last  [2]time.Time
	quiet int // checks since the last change
}

// check reports whether files may be missing. It says so twice after each change, because the time of a
// directory is coarse. It also says so once a minute, for a file that could not be written.
func (d *dirTimes) check(a, b string) bool {
	var now [2]time.Time
	for i, dir := range []string{a, b} {
		if info, err := os.Stat(dir); err == nil {
			now[i] = info.ModTime()
		}
	}
	if d.quiet++; now != d.last || now[0].IsZero() || now[1].IsZero() {
		d.last, d.quiet = now, 0
	}
	return d.quiet%30 < 2
}

// restoreFiles writes the files that another program has deleted in Dir. It starts and stops nothing.
func (r *Runner) restoreFiles(ctx context.Context) {
	r.files.Lock()
	defer r.files.Unlock()
	r.reading.Lock() // until the reload, systemd may report a restored unit as not found
	defer r.reading.Unlock()
	restored := r.writeMissingFiles()
	if len(restored) == 0 {
		return
	}
	r.log.Warn("restored deleted unit files", "units", restored)
	if err := r.connection().ReloadContext(ctx); err != nil {
		r.log.Warn("failed to reload unit files", "err", err)
	}
	r.markDirty(restored...)
}

// writeMissingFiles writes missing unit files and marker files. It returns the names of the unit files.
func (r *Runner) writeMissingFiles() (restored []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, u := range r.units {
		if u.start != nil && isMissing(r.startedFile(name)) {
			r.updateStart(name, u.start)
		}
		if !isMissing(r.path(name)) {
			continue
		}
		if err := writeFile(r.path(name), u.text); err != nil {
			r.log.Warn("failed to restore a unit file", "unit", name, "err", err)
			continue
		}
		restored = append(restored, name)
	}
	return restored
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, os.ErrNotExist)
}

// Unload implements [unit.Runner]. A unit can be loaded again before it has stopped.
func (r *Runner) Unload(ctx context.Context, names ...string) error {
	var errs []error
	for _, name := range names {
		r.mu.Lock()
		u := r.units[name]
		r.mu.Unlock()
		if u == nil {
			continue
		}
		if err := r.stop(ctx, name, u); err != nil {
			errs = append(errs, &unit.RunError{Op: "unload", Unit: name, Err: err})
			continue
		}
		r.mu.Lock()
		u.unloading = true
		r.mu.Unlock()
		r.markDirty(name)
	}
	return errors.Join(errs...)
}

// removeDelay is the time between the stop of a unit and its removal, if others are still stopping. Units that stop
// in the meantime are removed together.
const removeDelay = 100 * time.Millisecond

// stoppedUnits returns the units that Unload has stopped, by name, and whether no other one is still stopping.
func (r *Runner) stoppedUnits() (stopped []string, areAll bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	areAll = true
	for name, u := range r.units {
		if active := r.states.Get(name).Active; u.unloading && !r.dirty[name] && (active == "inactive" || active == "failed") {
			stopped = append(stopped, name)
		} else if u.unloading {
			areAll = false
		}
	}
	slices.Sort(stopped)
	return stopped, areAll
}

// removeStopped completes Unload by removing the units that have stopped. If systemd returns an
// error for a unit, its removal is retried after the next change of any unit.
func (r *Runner) removeStopped(ctx context.Context) {
	r.files.Lock()
	defer r.files.Unlock()
	stopped, _ := r.stoppedUnits()
	if len(stopped) == 0 {
		return
	}
	r.linksChanged = time.Now()
	b := r.connection()
	if _, err := b.DisableUnitFilesContext(ctx, stopped, true); err != nil {
		stopped = slices.DeleteFunc(stopped, func(name string) bool {
			err := r.disableAlone(ctx, b, name)
			if err != nil {
				r.log.Warn("unloading a unit failed", "unit", name, "err", err)
			}
			return err != nil
		})
	}
	for _, name := range stopped {
		if err := os.Remove(r.path(name)); err != nil {
			r.log.Warn("removing a unit file failed", "unit", name, "err", err)
		}
		_ = b.ResetFailedUnitContext(ctx, name) // systemd may have forgotten the unit already
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range stopped {
		delete(r.units, name)
		r.states.Remove(name)
	}
}

// disableAlone removes the links to one unit. systemd parses the file for that, so a file that it rejects gets
// an empty one in its place.
func (r *Runner) disableAlone(ctx context.Context, b *bus, name string) error {
	_, err := b.DisableUnitFilesContext(ctx, []string{name}, true)
	if _, isRefusal := errors.AsType[godbus.Error](err); !isRefusal {
		return err
	}
	r.mu.Lock()
	if u := r.units[name]; u != nil {
		u.hash = unit.Hash{} // a Load must write the file again
	}
	r.mu.Unlock()
	if err := writeFile(r.path(name), "[Unit]\n"); err != nil {
		return err
	}
	_, err = b.DisableUnitFilesContext(ctx, []string{name}, true)
	return err
}
