//go:build linux

package pool

import (
	"bytes"
	"os"
	"path/filepath"

	"github.com/strakeproject/strake/internal/host/atomicfile"
)

// markName is a file at the top of a subvolume. No folder of a volume begins with a dot.
const markName = ".mark.json"

// ReadMark returns the mark of a subvolume. The error for one without a mark matches fs.ErrNotExist.
func (p *Pool) ReadMark(name string) ([]byte, error) {
	return os.ReadFile(filepath.Join(p.Path(name), markName))
}

// WriteMark replaces the mark of a subvolume. That changes its Version.
func (p *Pool) WriteMark(name string, mark []byte) error {
	return atomicfile.Write(filepath.Join(p.Path(name), markName), bytes.NewReader(mark), atomicfile.Options{Mode: 0o600, Sync: true})
}
