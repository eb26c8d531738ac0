//go:build !unix

package bundlefile

import "io/fs"

func OwnerOf(info fs.FileInfo) Owner {
	o, _ := info.Sys().(Owner)
	return o
}
