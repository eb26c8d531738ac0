package unit

import (
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit/internal/podman"
)

const (
	// PoolAuto is the value of Pool= that a plan writes by default.
	PoolAuto = "auto"
	// BackupAll is the value of Backup= for all outside folders, except those of the system.
	BackupAll = "all"
)

func (r *optionReader) pool(o *Options) {
	for _, v := range r.newValues("Pool") {
		o.AutoPool = v.text == PoolAuto
		o.NoPool = slices.Contains(noWords, strings.ToLower(v.text))
		switch {
		case !o.AutoPool && !o.NoPool:
			r.fail(v, "%q is neither auto nor no", v.text)
		case o.NoPool && o.Copies > 0, o.AutoPool && o.NoCopies:
			r.fail(v, "contradicts Copies=%d", o.Copies)
		}
	}
}

func (r *optionReader) backup(o *Options) {
	for _, v := range r.newValues("Backup") {
		if o.NoCopies {
			r.fail(v, "contradicts Copies=0")
		}
		if v.text != BackupAll {
			v.text = r.mountedFolder(v)
		}
		o.Backup = append(o.Backup, v.text)
	}
}

func (r *optionReader) noBackup(o *Options) {
	for _, v := range r.newValues("NoBackup") {
		if o.Copies > 0 {
			r.fail(v, "contradicts Copies=%d, which covers all volumes: mount the folder with :ro", o.Copies)
		}
		o.NoBackup = append(o.NoBackup, r.mountedFolder(v))
	}
}

// mountedFolder returns the clean path in a value. It warns if the unit writes nothing there.
func (r *optionReader) mountedFolder(v value) string {
	if !path.IsAbs(v.text) || path.Clean(v.text) == "/" {
		r.fail(v, "%q is not the absolute path of a folder on the machine, such as /mnt/media", v.text)
		return v.text
	}
	folder := path.Clean(v.text)
	p := ProfileOf(string(r.name), r.file)
	isInside := func(name string) bool { return podman.Within(name, folder) }
	isWritten := slices.ContainsFunc(p.WithState().Volumes, func(m Volume) bool { return !m.ReadOnly && isInside(m.Name) })
	if !isWritten && !slices.ContainsFunc(p.StateDirectories, isInside) {
		r.warn(v.key, v.line, v.key+" has no effect: the unit has no writable mount of "+folder+", or of a folder in it")
	}
	return folder
}

// LeavesOut reports whether the options keep a volume out of the backups.
func (o Options) LeavesOut(volume string) bool { return o.NoCopies || isInAny(volume, o.NoBackup) }

// AsksFor reports whether the options want backups of an outside folder.
func (o Options) AsksFor(folder string) bool {
	isAmongAll := slices.Contains(o.Backup, BackupAll) && !plumbing{}.IsSystemFolder(folder)
	return o.Copies > 0 || isAmongAll || isInAny(folder, o.Backup)
}

// IsOutside reports whether a volume is a folder of the machine, such as /mnt/media, and not the unit's own data.
// Other programs may use such a folder, and it may be huge.
func (p Profile) IsOutside(volume string) bool {
	return path.IsAbs(volume) && !isInAny(volume, p.StateDirectories)
}

// IsSystemFolder reports whether a path has the programs, logs or caches of a machine, and no data of an application.
func (plumbing) IsSystemFolder(name string) bool {
	return slices.Contains([]string{"/etc", "/var", "/var/lib"}, name) || isInAny(name, []string{
		"/bin", "/boot", "/lib", "/sbin", "/usr/bin", "/usr/lib", "/usr/sbin", "/usr/src",
		"/var/cache", "/var/log", "/var/tmp",
		"/var/lib/containerd", "/var/lib/strake", "/var/lib/strake-pool",
	}) || slices.Contains([]string{
		"/usr", "/var/lib/fleet",
		"/var/lib/containers", "/var/lib/containers/storage", "/var/lib/containers/storage/volumes",
		"/var/lib/docker", "/var/lib/docker/containers", "/var/lib/docker/volumes",
	}, name)
}

func isInAny(name string, folders []string) bool {
	return slices.ContainsFunc(folders, func(folder string) bool { return podman.Within(name, folder) })
}

// IsOnDevice reports whether Podman mounts a volume of a unit from a Device=, so that it has files only while a
// container runs.
func IsOnDevice(name string, f *File, v Volume) bool {
	return !path.IsAbs(v.Name) && slices.ContainsFunc(bundleOf(name, f).Parts, func(p podman.Part) bool {
		return podman.Section(p.Name) == "Volume" && p.PodmanName() == v.Name && p.Get("Device")+p.Get("Type") != ""
	})
}
