//go:build linux

package machinelab

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// cgroups lists the control groups of one machine, one directory for each hierarchy that systemd
// uses. Two machines must not share control groups. Otherwise stopping a service on one machine
// would kill the service with the same name on the other machine.
type cgroups []string

// makeCgroups creates groups with this name below the groups of this process.
func makeCgroups(name string) (cgroups, error) {
	parents, err := ownCgroups()
	if err != nil {
		return nil, fmt.Errorf("find control groups: %w", err)
	}
	var made cgroups
	for _, dir := range parents {
		dir = filepath.Join(dir, name)
		if err := os.Mkdir(dir, 0o755); err != nil {
			return nil, errors.Join(err, made.remove())
		}
		made = append(made, dir)
	}
	return made, nil
}

// ownCgroups returns the directories of this process's groups in the hierarchies that systemd
// uses: cgroup v2, and "name=systemd" of v1.
func ownCgroups() ([]string, error) {
	paths, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, err
	}
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil, err
	}
	var dirs []string
	for line := range strings.Lines(string(paths)) {
		// 9:name=systemd:/path
		f := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(f) < 3 || f[0] != "0" && f[1] != "name=systemd" {
			continue
		}
		for line := range strings.Lines(string(mounts)) {
			if dir, ok := cgroupAt(strings.Fields(line), f[1], f[2]); ok {
				dirs = append(dirs, dir)
				break
			}
		}
	}
	return dirs, nil
}

// cgroupAt returns the directory of a control group below a mount point. The parameter mount is a
// line of /proc/self/mountinfo, split into fields. cgroupAt returns false if the mount does not
// contain the group. For cgroup v2, hierarchy is "".
func cgroupAt(mount []string, hierarchy, path string) (dir string, ok bool) {
	// 40 31 0:37 /root /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,name=systemd
	end := slices.Index(mount, "-")
	if end < 5 || len(mount) < end+4 {
		return "", false
	}
	kind, options := mount[end+1], strings.Split(mount[end+3], ",")
	if hierarchy == "" && kind != "cgroup2" || hierarchy != "" && (kind != "cgroup" || !slices.Contains(options, hierarchy)) {
		return "", false
	}
	below, err := filepath.Rel(mount[3], path)
	if err != nil || below == ".." || strings.HasPrefix(below, "../") {
		return "", false
	}
	return filepath.Join(mount[4], below), true
}

// remove removes the groups. No process may run in them.
func (c cgroups) remove() error {
	var errs []error
	for _, dir := range c {
		var all []string
		err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				all = append(all, path)
			}
			return err
		})
		errs = append(errs, err)
		for _, path := range slices.Backward(all) { // the kernel removes the files in a group itself
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}
