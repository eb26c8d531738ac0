package imagearchive

import (
	"fmt"
	"io"
)

// reserve is the space that an image leaves to the units and the store on the same disk.
const reserve = 256 << 20

// Guard is a folder whose disk must not fill up.
type Guard string

// Check fails unless the disk has room for so many bytes, beside its reserve.
func (g Guard) Check(bytes int64) error {
	free, err := freeSpace(string(g))
	if err != nil {
		return fmt.Errorf("free space of %s: %w", g, err)
	}
	if free < bytes+reserve {
		return fmt.Errorf("no space left for the image: it needs %d MiB and a reserve of %d MiB, and the disk has %d MiB free", (bytes+1<<20-1)>>20, reserve>>20, free>>20)
	}
	return nil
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
