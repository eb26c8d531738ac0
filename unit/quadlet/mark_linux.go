package quadlet

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/unit"
)

// A mark is an extended attribute of the folder of a volume. If the volume is a single file, it is on the folder
// above, because editors replace files. The name of the attribute has a hash of the volume's name, because two
// volumes can be one folder. Containers do not see the namespace "trusted". In a user namespace, only "user" works.
var markNamespaces = []string{"trusted", "user"}

// diskTimeout limits the wait for the disk of a volume.
const diskTimeout = 20 * time.Second

// Only Linux has marks and guards.
var _ unit.Containers = (*Runner)(nil)

// VolumeMark implements [unit.Containers].
func (r *Runner) VolumeMark(ctx context.Context, v unit.Volume) (string, error) {
	return r.withFolder(ctx, v, "", func(dir *os.File, suffix string) (string, error) {
		value := make([]byte, 256)
		for _, namespace := range markNamespaces {
			n, err := unix.Fgetxattr(int(dir.Fd()), namespace+suffix, value)
			if err == nil {
				return string(value[:n]), nil
			}
			if errors.Is(err, errors.ErrUnsupported) && namespace != markNamespaces[0] { // as on tmpfs
				break
			}
			if !errors.Is(err, unix.ENODATA) {
				return "", &fs.PathError{Op: "getxattr", Path: dir.Name(), Err: err}
			}
		}
		return "", nil
	})
}

// MarkVolume implements [unit.Containers].
func (r *Runner) MarkVolume(ctx context.Context, v unit.Volume, mark string) error {
	_, err := r.withFolder(ctx, v, mark, func(dir *os.File, suffix string) (_ string, err error) {
		for _, namespace := range markNamespaces {
			if err = unix.Fsetxattr(int(dir.Fd()), namespace+suffix, []byte(mark), 0); !errors.Is(err, unix.EPERM) {
				break
			}
		}
		if err != nil {
			return "", &fs.PathError{Op: "setxattr", Path: dir.Name(), Err: err}
		}
		return "", dir.Sync()
	})
	return err
}

// foreignSystems may refuse attributes to root, or lose them.
var foreignSystems = []uint32{
	unix.NFS_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, unix.V9FS_MAGIC, unix.FUSE_SUPER_MAGIC,
}

// withFolder calls a function with the folder that has the mark. A call that hangs on a disk cannot be
// interrupted, so later calls with the same key wait for it, and take no further thread.
func (r *Runner) withFolder(ctx context.Context, v unit.Volume, key string, use func(dir *os.File, suffix string) (string, error)) (string, error) {
	result := r.marks.DoChan(fmt.Sprint(v.IsFolder(), v.Name, key), func() (any, error) {
		path, err := r.placeOf(context.WithoutCancel(ctx), v)
		if err != nil {
			return "", err
		}
		if info, err := os.Stat(path); err != nil {
			return "", err
		} else if !info.IsDir() {
			path = filepath.Dir(path)
		}
		dir, err := os.Open(path)
		if err != nil {
			return "", err
		}
		defer dir.Close()
		var system unix.Statfs_t
		if unix.Fstatfs(int(dir.Fd()), &system) == nil && slices.Contains(foreignSystems, uint32(system.Type)) {
			return "", errors.ErrUnsupported
		}
		return use(dir, fmt.Sprintf(".strake.%.8x", sha256.Sum256([]byte(v.Name))))
	})
	select {
	case r := <-result:
		return r.Val.(string), r.Err
	case <-ctx.Done():
		return "", ctx.Err()
	case <-time.After(diskTimeout):
		return "", errors.New("its disk or Podman does not answer")
	}
}

// placeOf is like InspectVolume. It asks Podman only if the last path of a volume is gone.
func (r *Runner) placeOf(ctx context.Context, v unit.Volume) (string, error) {
	if v.IsFolder() || filepath.IsAbs(v.Name) {
		return r.VolumePath(ctx, v)
	}
	if path, ok := r.places.Load(v.Name); ok {
		if _, err := os.Stat(path.(string)); err == nil {
			return path.(string), nil
		}
	}
	r.places.Delete(v.Name)
	path, _, err := inspectPodmanVolume(ctx, v.Name)
	if errors.Is(err, errMountedByPodman) { // it has files only while a container runs
		return "", fs.ErrNotExist
	}
	if err == nil {
		r.places.Store(v.Name, path)
	}
	return path, err
}

var mounts = lazy.Regexp(`(?i)^(Requires|Wants|BindsTo|Exec(Condition|StartPre))=.*(mount|crypt|luks|fuse|sshfs|rclone|nfs|zfs)`)

// MayMount implements [unit.Containers].
func (r *Runner) MayMount(u unit.Unit, v unit.Volume) bool {
	if !filepath.IsAbs(v.Name) {
		return false
	}
	for _, p := range unpack(u).Parts {
		for _, o := range p.Options {
			if mounts().MatchString(o.Name + "=" + o.Value) {
				return true
			}
		}
	}
	return awaitsMount(v.Name)
}
