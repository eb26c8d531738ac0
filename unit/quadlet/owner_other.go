//go:build !unix

package quadlet

import "io/fs"

func ownerOf(info fs.FileInfo) owner {
	o, _ := info.Sys().(owner)
	return o
}
