package raftstore

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path/filepath"
	"sync"

	"github.com/strakeproject/strake/raftstore/internal/durable"
)

// InMemory returns a state machine for a state that fits into memory. You write three
// functions:
//
//   - apply carries out a command and returns its result. It must be deterministic, see
//     [StateMachine].
//   - save writes the whole state.
//   - load replaces the whole state by one that save has written.
//
// The node calls one function at a time. If other goroutines read the state, protect it with a
// mutex, and lock the mutex in the three functions too.
//
// The state is saved to a file on Config.FS, after every Config.FlushBytes of the log and when the
// node stops. Commands wait while save runs. That causes no election, unless save takes ten minutes.
// To spare them the wait, see [InMemoryWithCopy].
func InMemory(apply func(Command) []byte, save func(io.Writer) error, load func(io.Reader) error) Snapshotter {
	s := &inMemory{apply: apply, load: load, files: durable.OS()}
	if save != nil {
		s.capture = func() func(io.Writer) error {
			var data bytes.Buffer
			err := save(&data)
			return func(w io.Writer) error {
				_, errWrite := data.WriteTo(w)
				return cmp.Or(err, errWrite)
			}
		}
	}
	return s
}

// InMemoryWithCopy is [InMemory] for a state that is quicker to copy than to save. capture makes a copy, for example
// with maps.Clone, and returns a function that writes the copy. That function runs beside the later calls of all three.
func InMemoryWithCopy(apply func(Command) []byte, capture func() (save func(io.Writer) error), load func(io.Reader) error) Snapshotter {
	return &inMemory{apply: apply, capture: capture, load: load, files: durable.OS()}
}

func lacksFunction(m StateMachine) bool {
	s, ok := m.(*inMemory)
	return ok && (s.apply == nil || s.capture == nil || s.load == nil)
}

// inMemory is the state machine that InMemory returns. Its file has one header line
// (imageHeader), followed by the bytes that the user's save function wrote.
type inMemory struct {
	apply   func(Command) []byte
	capture func() func(io.Writer) error
	load    func(io.Reader) error
	files   FS

	mu      sync.Mutex // held while one of the functions runs; guards pos and durable
	pos     Position
	durable uint64

	disk sync.Mutex // held while the file is written; guards dir
	dir  string
}

const imageFile = "state"

// imageHeader is the first line of the file.
type imageHeader struct {
	Position Position `json:"position"`
	CRC      uint32   `json:"crc32c"` // of the rest
}

func (s *inMemory) Open(_ context.Context, dir string) (Position, error) { return s.adopt(dir) }

func (s *inMemory) Install(_ context.Context, dir string) (Position, error) { return s.adopt(dir) }

// adopt loads the state from dir and makes dir the directory for later flushes.
func (s *inMemory) adopt(dir string) (Position, error) {
	pos, data, err := s.read(dir)
	if err != nil {
		return Position{}, err
	}
	s.disk.Lock()
	defer s.disk.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if pos.Index > 0 {
		if err := s.load(bytes.NewReader(data)); err != nil {
			return Position{}, fmt.Errorf("load state at index %d: %w", pos.Index, err)
		}
	}
	s.dir, s.pos, s.durable = dir, pos, pos.Index
	return pos, nil
}

// read returns the zero Position if dir holds no state yet.
func (s *inMemory) read(dir string) (Position, []byte, error) {
	path := filepath.Join(dir, imageFile)
	b, err := s.files.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Position{}, nil, nil
	}
	if err != nil {
		return Position{}, nil, err
	}
	var h imageHeader
	line, data, _ := bytes.Cut(b, []byte("\n"))
	if err := json.Unmarshal(line, &h); err != nil || h.Position.Index == 0 {
		return Position{}, nil, fmt.Errorf("%w: %s holds no saved state (%v)", ErrCorrupt, path, err)
	}
	if sum := crc32.Checksum(data, castagnoli); sum != h.CRC {
		return Position{}, nil, fmt.Errorf("%w: %s: its checksum is %08x, should be %08x", ErrCorrupt, path, sum, h.CRC)
	}
	return h.Position, data, nil
}

func (s *inMemory) Check(_ context.Context, dir string) (Position, error) {
	pos, _, err := s.read(dir)
	if err == nil && pos.Index == 0 {
		err = fmt.Errorf("%s holds no state", dir)
	}
	return pos, err
}

func (s *inMemory) Apply(cmds []Command, pos Position) ([][]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	results := make([][]byte, len(cmds))
	for i, c := range cmds {
		results[i] = s.apply(c)
	}
	s.pos = pos
	return results, nil
}

func (s *inMemory) Durable() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.durable
}

func (s *inMemory) Flush(ctx context.Context) error {
	s.disk.Lock()
	defer s.disk.Unlock()
	pos, err := s.write(ctx, s.dir)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.durable = pos.Index
	return nil
}

func (s *inMemory) Checkpoint(ctx context.Context, dir string) (Position, error) {
	if err := s.files.MkdirAll(dir); err != nil {
		return Position{}, err
	}
	return s.write(ctx, dir)
}

// write saves the state to the file in dir.
func (s *inMemory) write(ctx context.Context, dir string) (Position, error) {
	var save func(io.Writer) error
	s.mu.Lock()
	pos := s.pos
	saveGaugeOf(ctx).during(func() { save = s.capture() })
	s.mu.Unlock()
	var data bytes.Buffer
	if err := save(&data); err != nil {
		return Position{}, fmt.Errorf("save state at index %d: %w", pos.Index, err)
	}
	head, err := json.Marshal(imageHeader{Position: pos, CRC: crc32.Checksum(data.Bytes(), castagnoli)})
	if err != nil {
		return Position{}, err
	}
	return pos, s.files.WriteFile(filepath.Join(dir, imageFile), append(append(head, '\n'), data.Bytes()...))
}

func (s *inMemory) Close() error {
	s.disk.Lock()
	opened := s.dir != ""
	s.disk.Unlock()
	if !opened {
		return nil
	}
	return s.Flush(context.Background())
}
