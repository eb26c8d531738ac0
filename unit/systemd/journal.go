package systemd

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"iter"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/strakeproject/strake/unit"
)

// JournalCommand returns the command that prints the log of a unit. To read the journal of another
// machine, run the command there, for example over SSH, and pass its output to [ReadJournal].
func JournalCommand(name string, opts unit.JournalOptions) []string {
	return journalCommand("--unit="+name, opts)
}

func journalCommand(filter string, opts unit.JournalOptions) []string {
	lines := strconv.Itoa(opts.Lines)
	switch {
	case opts.Lines == 0:
		lines = "10"
	case opts.Lines < 0:
		lines = "all"
	}
	const fields = "MESSAGE,SYSLOG_IDENTIFIER,_PID,_COMM,PRIORITY," + partialField
	command := []string{"journalctl", filter, "--lines=" + lines, "--output=export", "--output-fields=" + fields, "--quiet"}
	if !opts.Since.IsZero() {
		command = append(command, "--since="+journalTime(opts.Since))
	}
	if !opts.Until.IsZero() {
		command = append(command, "--until="+journalTime(opts.Until))
	}
	if opts.Follow {
		command = append(command, "--follow")
	}
	return command
}

func journalTime(t time.Time) string {
	return "@" + strconv.FormatInt(max(t.UnixMicro(), 0), 10) + "us"
}

// ReadJournal returns the log lines of a unit from the output of [JournalCommand]. It joins the pieces into which
// Podman cuts a long line, up to 16 MiB.
func ReadJournal(output io.Reader, name string) iter.Seq2[unit.JournalEntry, error] {
	return joinPieces(readPieces(output, name))
}

// partialField marks each piece of a line but the last one.
const partialField = "CONTAINER_PARTIAL_MESSAGE"

const maxLine = 16 << 20

// piece is an entry of the journal.
type piece struct {
	unit.JournalEntry
	priority  byte // tells the standard error of a container from its output
	isPartial bool
}

// joinPieces gives a line the time of its last piece, so the lines stay in order.
func joinPieces(pieces iter.Seq2[piece, error]) iter.Seq2[unit.JournalEntry, error] {
	type begunLine struct {
		last piece
		text []byte
	}
	return func(yield func(unit.JournalEntry, error) bool) {
		var begun []*begunLine
		for p, err := range pieces {
			if err != nil {
				yield(unit.JournalEntry{}, err)
				return
			}
			i := slices.IndexFunc(begun, func(l *begunLine) bool { return l.last.PID == p.PID && l.last.priority == p.priority })
			if i < 0 && p.isPartial {
				i = len(begun)
				begun = append(begun, new(begunLine))
			}
			if i >= 0 {
				l := begun[i]
				l.last = p
				l.text = append(l.text, p.Message...)
				if p.isPartial && len(l.text) < maxLine {
					continue
				}
				p.Message = string(l.text)
				begun = slices.Delete(begun, i, i+1)
			}
			if !yield(p.JournalEntry, nil) {
				return
			}
		}
		for _, l := range begun { // the container has not ended these lines
			l.last.Message = string(l.text)
			if !yield(l.last.JournalEntry, nil) {
				return
			}
		}
	}
}

func readPieces(output io.Reader, name string) iter.Seq2[piece, error] {
	return func(yield func(piece, error) bool) {
		fields := bufio.NewScanner(output)
		fields.Buffer(make([]byte, 64<<10), math.MaxInt32) // journald takes at most 768 MiB
		fields.Split(splitFields)
		var e piece
		var program string
		isBegun := false
		for fields.Scan() {
			key, value := cutField(fields.Bytes())
			switch isBegun = len(key) > 0; string(key) { // of a repeated field, the first value counts
			case "__REALTIME_TIMESTAMP":
				microseconds, _ := strconv.ParseInt(string(value), 10, 64) // journalctl makes this field
				e.Time = time.UnixMicro(microseconds)
			case "_PID":
				e.PID, _ = strconv.Atoi(string(value)) // journald makes this field
			case "_COMM":
				program = string(value)
			case "SYSLOG_IDENTIFIER":
				e.Identifier = cmp.Or(e.Identifier, string(value))
			case "MESSAGE":
				e.Message = cmp.Or(e.Message, string(value))
			case "PRIORITY":
				if len(value) > 0 {
					e.priority = value[0]
				}
			case partialField:
				e.isPartial = true
			case "":
				e.Unit = name
				e.Identifier = cmp.Or(e.Identifier, program)
				if !yield(e, nil) {
					return
				}
				e, program = piece{}, ""
			}
		}
		if err := fields.Err(); err != nil || isBegun {
			yield(piece{}, cmp.Or(err, io.ErrUnexpectedEOF))
		}
	}
}

// sizeLength is the number of bytes in the size of a binary field.
const sizeLength = 8

// splitFields is the [bufio.SplitFunc] for systemd's Journal Export Format. A field is "KEY=text\n", or "KEY\n" with a
// size, that many bytes, and "\n". An empty line ends an entry.
func splitFields(data []byte, atEOF bool) (advance int, field []byte, _ error) {
	end := bytes.IndexByte(data, '\n')
	if end > 0 && bytes.IndexByte(data[:end], '=') < 0 {
		if bytes.ContainsFunc(data[:end], isNoKeyLetter) {
			return 0, nil, errors.New("journalctl has printed no entry, but " + strconv.Quote(string(data[:min(end, 80)])))
		}
		rest := data[end+1:]
		if len(rest) > sizeLength && binary.LittleEndian.Uint64(rest) < uint64(len(rest)-sizeLength) {
			end += 1 + sizeLength + int(binary.LittleEndian.Uint64(rest))
		} else {
			end = -1
		}
	}
	switch {
	case end >= 0:
		return end + 1, data[:end], nil
	case atEOF && len(data) > 0:
		return 0, nil, io.ErrUnexpectedEOF
	}
	return 0, nil, nil
}

// cutField takes a result of splitFields apart.
func cutField(field []byte) (key, value []byte) {
	switch i := bytes.IndexAny(field, "=\n"); {
	case i < 0:
		return nil, nil
	case field[i] == '=':
		return field[:i], field[i+1:]
	default:
		return field[:i], field[i+1+sizeLength:]
	}
}

func isNoKeyLetter(r rune) bool { return r != '_' && (r < 'A' || r > 'Z') && (r < '0' || r > '9') }
