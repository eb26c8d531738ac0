package quadlet

import (
	"io/fs"

	"github.com/strakeproject/strake/unit/bundle"
)

// ReadFolder is [bundle.ReadFolder].
func ReadFolder(dir fs.FS) ([]bundle.Entry, []bundle.Skipped, error) { return bundle.ReadFolder(dir) }
