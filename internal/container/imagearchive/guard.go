package imagearchive

import (
	"errors"
	"fmt"
	"io"
)

// reserve is the space that an image leaves to the units and the store on the same disk.
const reserve = 256 << 20

// ErrNoSpace means that an image does not fit the disk of this machine.
var ErrNoSpace = errors.New("no space left for the image")

// Space describes a disk in bytes.
type Space struct{ Free, Total int64 }

// IsLow reports whether the disk should get no caches and spare copies.
func (s Space) IsLow() bool { return s.Free <= min(s.Total/10, 10<<30) }

// IsFull reports whether the disk should give up spare copies. The distance to IsLow keeps them from coming back at once.
func (s Space) IsFull() bool { return s.Free <= min(s.Total/20, 5<<30) }

// Guard is a folder whose disk must not fill up.
type Guard string

// Space measures the disk.
func (g Guard) Space() (Space, error) {
	s, err := measure(string(g))
	if err != nil {
		return s, fmt.Errorf("free space of %s: %w", g, err)
	}
	return s, nil
}

// Check returns ErrNoSpace unless the disk has room for so many bytes, beside its reserve.
func (g Guard) Check(bytes int64) error {
	s, err := g.Space()
	if err == nil && s.Free < bytes+reserve {
		return fmt.Errorf("%w: it needs %d MiB and a reserve of %d MiB, and the disk has %d MiB free", ErrNoSpace, (bytes+1<<20-1)>>20, reserve>>20, s.Free>>20)
	}
	return err
}

// guardedWriter checks the disk before each checkInterval bytes, because other programs write, too.
type guardedWriter struct {
	w       io.Writer
	guard   Guard
	allowed int
}

const checkInterval = 4 << 20

func (g *guardedWriter) Write(p []byte) (int, error) {
	if g.allowed < len(p) {
		g.allowed = max(checkInterval, len(p))
		if err := g.guard.Check(int64(g.allowed)); err != nil {
			return 0, err
		}
	}
	g.allowed -= len(p)
	return g.w.Write(p)
}
