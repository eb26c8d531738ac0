//go:build linux

package process

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/unit"
)

// journal keeps the latest log lines of one unit in memory. If it has a path, it
// also writes them to a file, which may contain some older lines too.
//
// It is safe for concurrent use. The Runner counts references, so that the
// journal stays open for its readers when the unit is unloaded. If the unit is
// loaded again, it continues with the same journal.
type journal struct {
	unit string
	path string // of the file; empty: memory only
	max  int64  // size limit of entries in bytes
	log  *slog.Logger
	refs int // guarded by Runner.mu

	mu      sync.Mutex
	entries []unit.JournalEntry // oldest first
	first   int64               // number of entries[0]; the first entry ever has number 0
	bytes   int64               // size of entries
	file    *os.File            // nil until the first write, and after an error
	written int64               // size of file
	broken  error               // write error; after an error, entries are kept in memory only
	more    chan struct{}       // closed and replaced when entries are added
}

// entryOverhead is the estimated size of an entry without its message. It
// counts for the size limit.
const entryOverhead = 64

// maxLine is the length limit of a line in bytes. Longer lines are split, as in
// systemd.
const maxLine = 48 << 10

// record is the JSON form of an entry. The file has one record per line.
type record struct {
	Time       time.Time `json:"time"`
	Identifier string    `json:"id"`
	PID        int       `json:"pid,omitempty"`
	Message    string    `json:"message"`
}

// openJournal opens a journal. If the file at path exists, openJournal reads
// its entries.
func openJournal(name, path string, max int64, log *slog.Logger) (*journal, error) {
	j := &journal{unit: name, path: path, max: max, log: log, more: make(chan struct{})}
	if path == "" {
		return j, nil
	}
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range bytes.Lines(text) {
		var r record
		if json.Unmarshal(line, &r) != nil {
			continue // a crash interrupted the write
		}
		j.keep(unit.JournalEntry{Time: r.Time, Unit: name, Identifier: r.Identifier, PID: r.PID, Message: r.Message})
	}
	return j, nil
}

// keep stores an entry in memory, and drops the oldest entries if the size
// limit is exceeded. The caller holds mu.
func (j *journal) keep(e unit.JournalEntry) {
	j.entries = append(j.entries, e)
	j.bytes += entryOverhead + int64(len(e.Message))
	drop := 0
	for ; j.bytes > j.max && drop < len(j.entries)-1; drop++ {
		j.bytes -= entryOverhead + int64(len(j.entries[drop].Message))
	}
	if drop > 0 {
		j.entries, j.first = slices.Delete(j.entries, 0, drop), j.first+int64(drop)
	}
}

// add appends messages of one process to the journal.
func (j *journal) add(identifier string, pid int, messages ...string) {
	if len(messages) == 0 {
		return
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	added := make([]unit.JournalEntry, 0, len(messages))
	for _, m := range messages {
		added = append(added, unit.JournalEntry{
			Time: time.Now(), Unit: j.unit, Identifier: identifier, PID: pid, Message: strings.ToValidUTF8(m, "\uFFFD"),
		})
	}
	for _, e := range added {
		j.keep(e)
	}
	close(j.more)
	j.more = make(chan struct{})
	if j.path != "" && j.broken == nil {
		if j.broken = j.write(added); j.broken != nil {
			j.closeFile()
			j.log.Error("journal write failed, continuing in memory only", "unit", j.unit, "err", j.broken)
		}
	}
}

// write appends entries to the file. If the file has grown past twice the size limit, it is
// replaced by a new file with only the entries in memory. The caller holds mu.
func (j *journal) write(entries []unit.JournalEntry) error {
	if j.file == nil || j.written > 2*j.max {
		j.closeFile()
		entries = j.entries
		f, err := os.CreateTemp(filepath.Dir(j.path), ".new-*")
		if err != nil {
			return err
		}
		if err := os.Rename(f.Name(), j.path); err != nil {
			return errors.Join(err, f.Close(), os.Remove(f.Name()))
		}
		j.file, j.written = f, 0
	}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	for _, e := range entries {
		if err := enc.Encode(record{e.Time, e.Identifier, e.PID, e.Message}); err != nil {
			return err
		}
	}
	n, err := j.file.Write(b.Bytes())
	j.written += int64(n)
	return err
}

// closeFile closes the file. The next write creates a new one. The caller holds
// mu.
func (j *journal) closeFile() {
	if j.file != nil {
		_ = j.file.Close() // all writes were checked
		j.file = nil
	}
}

func (j *journal) close() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.closeFile()
}

// tail returns the sequence number from which to read to get the last n entries. A negative n means
// all entries.
func (j *journal) tail(n int) int64 {
	j.mu.Lock()
	defer j.mu.Unlock()
	if n < 0 || n > len(j.entries) {
		n = len(j.entries)
	}
	return j.first + int64(len(j.entries)-n)
}

// since returns the entries from the given sequence number on. To follow the journal, wait until
// the returned channel is closed and call again with the returned number.
func (j *journal) since(number int64) (entries []unit.JournalEntry, next int64, more <-chan struct{}) {
	j.mu.Lock()
	defer j.mu.Unlock()
	skip := max(number-j.first, 0)
	return slices.Clone(j.entries[skip:]), j.first + int64(len(j.entries)), j.more
}
