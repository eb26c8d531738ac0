//go:build linux

package install

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/schedule/node"
)

// oldName is the name of a CoreOS service that strake replaces. Each is a small unit that only waits for
// strake.service. An alias would pass on stops and restarts in both directions.
type oldName string

var oldNames = []oldName{"etcd.service", "etcd2.service", "fleet.service", "flanneld.service", "locksmithd.service"}

//go:embed oldname.service
var oldNameText []byte

const (
	// unitHeader begins each unit file of strake. Package cloudconfig and the package's preremove look for it, too.
	unitHeader = "# Written by strake."
	// upholdFile starts the units during the reload that removes the aliases. Otherwise systemd would stop
	// each unit with BindsTo= on an old name. The file also marks an interrupted installation.
	upholdFile = "/run/systemd/system/strake.service.d/old-names.conf"

	partOldNames node.Part = "old service names"
)

// installUnits brings strake.service up to date, and creates the old names in place of the aliases
// of earlier versions. It calls skipped with a message for each name that is not available. If all files are
// up to date, it changes nothing. Going back to the last version keeps the files, so they must suit it, too.
// After a change, the caller must start strake.service.
func installUnits(ctx context.Context, program string, skipped func(message string)) (changed bool, err error) {
	service, err := os.ReadFile(serviceFile)
	if err != nil || len(service) == 0 { // without the service, the daemon was started by hand
		return false, ignoreNotExist(err)
	}
	if err := exemptFromNeedrestart(); err != nil {
		return false, err
	}
	var changes []func() error
	var available []string
	for _, n := range oldNames {
		conflict := n.conflict()
		if conflict == "" {
			available = append(available, string(n))
		} else {
			skipped(fmt.Sprintf("%s is skipped: %s", n, conflict))
		}
		changes = append(changes, n.changes(conflict == "")...)
	}
	if text := serviceFor(program); isOwnUnit(serviceFile) && !bytes.Equal(service, text) {
		changes = append(changes, func() error { return writeUnit(serviceFile, text) })
	}
	if len(changes) == 0 && !exists(upholdFile) {
		return false, nil
	}
	if err := writeUnit(upholdFile, []byte("[Unit]\nUpholds="+strings.Join(available, " ")+"\n")); err != nil {
		return false, err
	}
	reload := func() error { return systemctl(ctx, "daemon-reload") }
	for _, step := range append(changes, reload, func() error { return os.Remove(upholdFile) }, reload) {
		if err := step(); err != nil {
			return false, err
		}
	}
	return true, nil
}

// removeOldNames stops the units and removes their files. The caller must reload systemd.
func removeOldNames(ctx context.Context) error {
	var files []string // oldNameDir depends on them
	defer atomicfile.RemoveEmpty(filepath.Dir(oldNames[0].wantsLink()), filepath.Dir(upholdFile))
	for _, n := range oldNames {
		if isOwnUnit(n.file()) {
			if n.conflict() == "" {
				if err := systemctl(ctx, "stop", string(n)); err != nil {
					return err
				}
			}
			files = append(files, n.file())
		}
		files = append(files, n.wantsLink())
	}
	for _, file := range files {
		if err := ignoreNotExist(os.Remove(file)); err != nil {
			return err
		}
	}
	return nil
}

func (n oldName) file() string { return filepath.Join(oldNameDir(), string(n)) }
func (n oldName) wantsLink() string {
	return filepath.Join(oldNameDir(), "strake.service.wants", string(n))
}
func (n oldName) alias() string { return filepath.Join(filepath.Dir(serviceFile), string(n)) }

// conflict returns the reason why systemd does not use strake's unit for this name, or "".
func (n oldName) conflict() string {
	for _, path := range []string{n.alias(), filepath.Join("/run/systemd/system", string(n)), n.file()} {
		switch text, err := os.ReadFile(path); {
		case !exists(path), isAlias(path), path == n.file() && isOwnUnit(path):
		case err == nil && len(text) == 0:
			return path + " masks it"
		default:
			return path + " is another unit"
		}
	}
	return ""
}

// changes returns the steps that bring the files of this name up to date. They also write the unit of a
// name that is not available, because an unmask must not uncover the package's unit.
func (n oldName) changes(available bool) (steps []func() error) {
	text, err := os.ReadFile(n.file())
	if !exists(n.file()) || err == nil && isOwnUnit(n.file()) && !bytes.Equal(text, oldNameText) {
		steps = append(steps, func() error { return writeUnit(n.file(), oldNameText) })
	}
	if isAlias(n.alias()) {
		steps = append(steps, func() error { return os.Remove(n.alias()) })
	}
	// The name starts with strake, so that After= and Requisite= work without Requires=.
	switch linked := exists(n.wantsLink()); {
	case available && !linked:
		steps = append(steps, func() error { return os.MkdirAll(filepath.Dir(n.wantsLink()), 0o755) },
			func() error { return os.Symlink(n.file(), n.wantsLink()) })
	case !available && linked:
		steps = append(steps, func() error { return os.Remove(n.wantsLink()) })
	}
	return steps
}

func isAlias(path string) bool {
	target, err := os.Readlink(path)
	return err == nil && filepath.Base(target) == "strake.service"
}

func isOwnUnit(path string) bool {
	text, err := os.ReadFile(path)
	return err == nil && bytes.HasPrefix(text, []byte(unitHeader))
}

func writeUnit(path string, text []byte) error {
	return atomicfile.Write(path, bytes.NewReader(text), atomicfile.Options{Mode: 0o644, DirMode: 0o755, Sync: true})
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
