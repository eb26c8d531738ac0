//go:build unix

package quadlet

import (
	"io/fs"
	"syscall"
)

func ownerOf(info fs.FileInfo) owner {
	if s, ok := info.Sys().(*syscall.Stat_t); ok {
		return owner{int(s.Uid), int(s.Gid)}
	}
	o, _ := info.Sys().(owner)
	return o
}
