//go:build unix

package bundlefile

import (
	"io/fs"
	"syscall"
)

func OwnerOf(info fs.FileInfo) Owner {
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		return Owner{int(s.Uid), int(s.Gid)}
	}
	o, _ := info.Sys().(Owner)
	return o
}
