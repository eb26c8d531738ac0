// Package buildcontext reads the files of a build context as Docker selects them, and unpacks them on a machine.
package buildcontext

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"runtime"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"
)

// MaxBytes is the maximum size of the files of a context, without the ignored ones.
const MaxBytes = 4 << 30

// ErrChanged means that the files are not the ones that Scan has read. A retry needs a new Scan.
var ErrChanged = errors.New("the files have changed meanwhile: run the command again")

// Context is a folder without its ignored files. It is not safe for concurrent use.
type Context struct {
	Dir    fs.FS
	Ignore *Ignore
}

// Summary is the result of Scan.
type Summary struct {
	// Sum covers names, permissions, link targets and contents. It ignores times and owners. Git rewrites its
	// own folder all the time, so of that folder only the present commit counts.
	Sum   string
	Bytes int64
}

// Scan reads all files. It fails early if they exceed MaxBytes.
func (c Context) Scan(ctx context.Context) (Summary, error) {
	size, err := c.measure(ctx)
	if err != nil {
		return Summary{}, err
	}
	sum, err := c.read(ctx, tar.NewWriter(io.Discard))
	return Summary{Sum: sum, Bytes: size}, err
}

// WriteTar writes the files, with root as their owner. After an error, the caller must discard the output.
func (c Context) WriteTar(ctx context.Context, w io.Writer, scanned Summary) error {
	archive := tar.NewWriter(w)
	sum, err := c.read(ctx, archive)
	if err != nil {
		return err
	}
	if sum != scanned.Sum {
		return ErrChanged
	}
	return archive.Close()
}

func (c Context) measure(ctx context.Context) (total int64, _ error) {
	byTop := map[string]int64{}
	err := c.walk(ctx, func(h *tar.Header) error {
		top, _, _ := strings.Cut(h.Name, "/")
		byTop[top] += h.Size
		total += h.Size
		return nil
	})
	if err != nil || total <= MaxBytes {
		return total, err
	}
	names := slices.Sorted(maps.Keys(byTop))
	largest := names[0]
	for _, name := range names {
		if byTop[name] > byTop[largest] {
			largest = name
		}
	}
	const text = "the files have %d MiB, and the limit is %d MiB: add the largest to .dockerignore, such as %s with %d MiB"
	return total, fmt.Errorf(text, total>>20, MaxBytes>>20, largest, byTop[largest]>>20)
}

// read writes all files to an archive, and returns Summary.Sum.
func (c Context) read(ctx context.Context, archive *tar.Writer) (string, error) {
	sum := sha256.New()
	buffer := make([]byte, 128<<10)
	err := c.walk(ctx, func(h *tar.Header) error {
		var hashed io.Writer = sum
		if path.Base(h.Name) == gitDir {
			fmt.Fprintf(sum, "%q %q\n", h.Name, commitOf(c.Dir, h.Name))
		}
		if slices.Contains(strings.Split(h.Name, "/"), gitDir) {
			hashed = io.Discard
		}
		fmt.Fprintf(hashed, "%q %c %o %q %d\n", h.Name, h.Typeflag, h.Mode, h.Linkname, h.Size)
		if err := archive.WriteHeader(h); err != nil || h.Typeflag != tar.TypeReg {
			return err
		}
		f, err := c.Dir.Open(h.Name)
		if err != nil {
			return err
		}
		defer f.Close()
		n, err := io.CopyBuffer(io.MultiWriter(archive, hashed), cancelable{ctx, f}, buffer)
		hasShrunk := err == nil && n < h.Size
		if hasShrunk || errors.Is(err, tar.ErrWriteTooLong) {
			return fmt.Errorf("%s: %w", h.Name, ErrChanged)
		}
		return err
	})
	return hex.EncodeToString(sum.Sum(nil)), err
}

// walk visits the files in the order of their names. It follows no link.
func (c Context) walk(ctx context.Context, visit func(*tar.Header) error) error {
	w := walker{Context: c, visit: visit}
	return w.walkFolder(ctx, ".", patternmatcher.MatchInfo{})
}

type walker struct {
	Context
	visit   func(*tar.Header) error
	pending []string // the ignored folders above the present file; they count once a file in them does
}

func (w *walker) walkFolder(ctx context.Context, dir string, parent patternmatcher.MatchInfo) error {
	entries, err := fs.ReadDir(w.Dir, dir)
	if len(w.pending) > 0 && errors.Is(err, fs.ErrPermission) { // such as the ignored data of a database
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := ctx.Err(); err != nil {
			return err
		}
		name := path.Join(dir, e.Name())
		isIgnored, matches := w.Ignore.match(name, parent)
		if !isIgnored {
			err = w.add(name)
		}
		mayHaveFiles := !isIgnored || w.Ignore.hasExceptionBelow(name)
		if err == nil && e.IsDir() && mayHaveFiles {
			if isIgnored {
				w.pending = append(w.pending, name)
			}
			err = w.walkFolder(ctx, name, matches)
			w.pending = slices.DeleteFunc(w.pending, func(other string) bool { return other == name })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// add visits a file, after the ignored folders that lead to it.
func (w *walker) add(name string) error {
	names := append(w.pending, name)
	w.pending = nil
	for _, name := range names {
		h, err := headerOf(w.Dir, name)
		if err == nil && h != nil {
			err = w.visit(h)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// headerOf returns nil for a socket, which Docker leaves out, too.
func headerOf(dir fs.FS, name string) (*tar.Header, error) {
	info, err := fs.Lstat(dir, name)
	if err != nil {
		return nil, err
	}
	h := &tar.Header{Name: name, Mode: int64(info.Mode().Perm()), ModTime: info.ModTime()}
	for bit, flag := range specialBits() {
		if info.Mode()&flag != 0 {
			h.Mode |= bit
		}
	}
	if runtime.GOOS == "windows" { // its files have no permissions, so Docker makes all executable
		h.Mode = 0o755
	}
	switch info.Mode().Type() {
	case 0:
		h.Typeflag = tar.TypeReg
		h.Size = info.Size()
	case fs.ModeDir:
		h.Typeflag = tar.TypeDir
	case fs.ModeSymlink:
		h.Typeflag = tar.TypeSymlink
		h.Mode = 0o777
		h.Linkname, err = fs.ReadLink(dir, name)
	case fs.ModeSocket:
		return nil, nil
	default:
		return nil, fmt.Errorf("%s is neither a file, a folder nor a link: add it to .dockerignore", name)
	}
	return h, err
}

func specialBits() map[int64]fs.FileMode {
	return map[int64]fs.FileMode{0o4000: fs.ModeSetuid, 0o2000: fs.ModeSetgid, 0o1000: fs.ModeSticky}
}

const gitDir = ".git"

// commitOf returns the commit that a folder of Git has checked out, or "".
func commitOf(dir fs.FS, git string) string {
	read := func(name string) string {
		text, _ := fs.ReadFile(dir, path.Join(git, name)) // each of the files may be missing
		return strings.TrimSpace(string(text))
	}
	branch, isBranch := strings.CutPrefix(read("HEAD"), "ref: ")
	if !isBranch {
		return branch
	}
	if commit := read(branch); commit != "" {
		return commit
	}
	for line := range strings.Lines(read("packed-refs")) {
		if commit, name, _ := strings.Cut(strings.TrimSpace(line), " "); name == branch {
			return commit
		}
	}
	return ""
}

// cancelable ends the read of a large file with its context.
type cancelable struct {
	ctx context.Context
	r   io.Reader
}

func (c cancelable) Read(p []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.r.Read(p)
}
