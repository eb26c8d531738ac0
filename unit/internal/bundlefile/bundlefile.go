// Package bundlefile has the stored form of a bundle, which unit/bundle writes and unit/quadlet reads.
package bundlefile

import (
	"testing/fstest"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// MaxSize is the maximum size in bytes of all files that a unit refers to.
const MaxSize = 1 << 20

func ToPodman(f *unit.File) (options []podman.Option) {
	for _, o := range f.Options() {
		options = append(options, podman.Option(o))
	}
	return options
}

func FromPodman(options []podman.Option) (*unit.File, error) {
	converted := make([]unit.Option, len(options))
	for i, o := range options {
		converted[i] = unit.Option(o)
	}
	return unit.NewFile(converted)
}

// Open merges the drop-ins of a stored unit.
func Open(name string, main *unit.File, files map[string]string) podman.Bundle {
	return podman.NewBundle(name, ToPodman(main), files, func(text string) []podman.Option {
		f, _, _ := unit.Read(name, []byte(text)) // Bundle has refused invalid files
		return ToPodman(f)
	})
}

func MapFS(files map[string]string) fstest.MapFS {
	dir := fstest.MapFS{}
	for name, text := range files {
		dir[name] = &fstest.MapFile{Data: []byte(text), Mode: 0o644}
	}
	return dir
}
