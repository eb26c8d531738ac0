package imagearchive

import "golang.org/x/sys/unix"

func measure(dir string) (Space, error) {
	var disk unix.Statfs_t
	err := unix.Statfs(dir, &disk)
	return Space{Free: int64(disk.Bavail * uint64(disk.Bsize)), Total: int64(disk.Blocks * uint64(disk.Bsize))}, err
}
