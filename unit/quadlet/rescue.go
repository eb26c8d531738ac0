package quadlet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// A unit with a record of format 0 writes its relative folders below Config.Dir, which is in memory.
// A mount cannot change while its container runs, so the data moves in these steps:
//
//  1. Open starts a service beside the unit. It copies the folders to Config.DataDir, and again every
//     few seconds if they have changed.
//  2. At a shutdown, systemd stops that service after the containers. It then makes a last copy.
//  3. Before the Runner deletes or compiles the stopped unit, it makes the last copy itself. If this
//     fails, the files stay and the unit cannot be loaded.

// replacedSuffix marks the previous copy of a folder while the next one takes its name.
const replacedSuffix = ".rescue-old"

// rescueScript begins the script of a unit. A call of copy for each folder follows.
const rescueScript = `set -eu
exec 9>"$0.lock"
flock 9
[ ! -e "$0.done" ] || exit 0
mode=$1
copy() {
	[ -e "$2" ] || return 0
	[ "$mode" != changed ] || [ ! -e "$0.$1" ] || [ -n "$(find "$2" -cnewer "$0.$1" | head -n 1)" ] || return 0
	touch -d '1 second ago' "$0.next"
	mkdir -p "${3%/*}"
	rm -rf "$3.rescue-new"
	cp -a "$2" "$3.rescue-new"
	sync -f "$3.rescue-new"
	[ ! -e "$3" ] || { rm -rf "$3` + replacedSuffix + `"; mv "$3" "$3` + replacedSuffix + `"; }
	mv "$3.rescue-new" "$3"
	sync -f "$3"
	rm -rf "$3` + replacedSuffix + `"
	mv "$0.next" "$0.$1"
}
`

const rescueService = `[Unit]
Description=Copy the data of a container from memory to disk
Before=%s
RequiresMountsFor=%s
[Service]
ExecStart=/bin/sh -c 'while :; do sh "$$0" changed; sleep 5; done' %s
ExecStopPost=/bin/sh %[3]s all
TimeoutStopSec=10min
`

func rescueName(name string) string { return "fleet-rescue-" + shortName(name) + ".service" }

func (r *Runner) rescueFile(name string) string { return filepath.Join(r.sourceDir(name), "rescue") }

// beginRescue does step 1, unless the unit has no data in memory. It can be repeated after an error.
func (r *Runner) beginRescue(ctx context.Context, name string, q *quadlet) error {
	b, err := r.readBack(name, q)
	if err != nil {
		return err
	}
	q.describe(b.Bundle)
	if q.inMemory = slices.Sorted(maps.Keys(b.folders)); q.inMemory == nil {
		return nil
	}
	if err := r.writeRescue(name, q, b); err != nil {
		return err
	}
	quote := func(path string) string { return podman.Quote(escapeSpecifiers(path)) }
	f, err := unit.Parse(fmt.Appendf(nil, rescueService, strings.Join(q.Containers, " "), quote(r.cfg.DataDir), quote(r.rescueFile(name))))
	if err != nil {
		return err
	}
	service := rescueName(name)
	if !slices.Contains(q.Shared, service) {
		q.Shared = append(q.Shared, service)
	}
	return errors.Join(r.saveRecord(name, q), r.runner.Load(ctx, unit.Unit{Name: service, File: f}), r.runner.Start(ctx, service))
}

// writeRescue writes the script, unless it exists. Data that is in its way moves to keptDir.
func (r *Runner) writeRescue(name string, q *quadlet, b unpacked) error {
	if _, err := os.Stat(r.rescueFile(name)); err == nil {
		return nil
	}
	for source, folder := range b.folders { // two units that should share a folder each have their own in memory
		if slices.ContainsFunc(r.rescued, unit.Volume{Name: folder}.Overlaps) {
			b.folders[source] = filepath.Join(keptDir, folder+"."+shortName(name))
			q.Kept = filepath.Join(r.cfg.DataDir, keptDir)
		}
	}
	r.rescued = slices.AppendSeq(r.rescued, maps.Values(b.folders))
	err := r.changeData(b, func(d dataDir, folder string, _ map[string]shipped) error {
		if !d.exists(folder) {
			return nil
		}
		q.Kept = filepath.Join(r.cfg.DataDir, keptDir)
		return d.keep(folder, "before-rescue")
	})
	if err != nil {
		return err
	}
	quote := func(dir, name string) string {
		return "'" + strings.ReplaceAll(filepath.Join(dir, name), "'", `'\''`) + "'"
	}
	script := rescueScript
	for i, source := range slices.Sorted(maps.Keys(b.folders)) {
		script += fmt.Sprintln("copy", i, quote(r.versionDir(name, q.Hash), source), quote(r.cfg.DataDir, b.folders[source]))
	}
	return replaceFile(r.rescueFile(name), []byte(script+`[ "$mode" != last ] || touch "$0.done"`+"\n"), mode{bits: 0o600})
}

// finishRescue does step 3. The containers of the unit must have stopped.
func (r *Runner) finishRescue(ctx context.Context, name string, q *quadlet) error {
	if q == nil || q.Format > 0 {
		return nil
	}
	b, err := r.readBack(name, q)
	if err == nil && len(b.folders) > 0 {
		if err = r.writeRescue(name, q, b); err == nil {
			_, err = command.Output(context.WithoutCancel(ctx), 10*time.Minute, "sh", r.rescueFile(name), "last")
		}
	}
	if err != nil {
		return fmt.Errorf("its data is still in %s, and cannot be copied to disk: %w", r.versionDir(name, q.Hash), err)
	}
	return nil
}

// noteShipped records which files came with the unit. A copy alone does not tell them from the container's.
func (d dataDir) noteShipped(_ string, content map[string]shipped) error {
	for name, s := range content {
		d.versions[name] = s.version()
	}
	return nil
}

// readBack reads the files of a loaded unit that can name a mount.
func (r *Runner) readBack(name string, q *quadlet) (unpacked, error) {
	dir, files := os.DirFS(r.versionDir(name, q.Hash)), map[string]string{}
	x := newIndex(dir)
	x.addTop(dir)
	main := x.units[name]
	if main == nil {
		return unpacked{}, nil
	}
	for _, s := range slices.AppendSeq(x.sorted(), maps.Values(x.dropIns)) {
		files[s.Name] = x.read(s).text
	}
	for _, yaml := range podman.Words(x.part(main).All("Yaml")...) {
		if text, err := fs.ReadFile(dir, filepath.Clean(yaml)); err == nil {
			files[filepath.Clean(yaml)] = string(text)
		}
	}
	f, err := main.File.WithFiles(files)
	b := unpack(unit.Unit{Name: name, File: f})
	volumes := unit.ProfileOf(name, f).Volumes
	maps.DeleteFunc(b.folders, func(source, folder string) bool {
		return !slices.Contains(volumes, unit.Volume{Name: folder, Source: source}) // read-only
	})
	return b, errors.Join(main.err, err)
}
