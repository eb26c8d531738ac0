package systemd

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"iter"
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
	command := []string{"journalctl", filter, "--lines=" + lines, "--output=json", "--all", "--quiet"}
	if !opts.Since.IsZero() {
		command = append(command, "--since=@"+strconv.FormatInt(max(opts.Since.Unix(), 0), 10))
	}
	if !opts.Until.IsZero() {
		command = append(command, "--until=@"+strconv.FormatInt(max(opts.Until.Unix()+1, 0), 10))
	}
	if opts.Follow {
		command = append(command, "--follow")
	}
	return command
}

// ReadJournal returns the log lines of a unit from the output of [JournalCommand].
func ReadJournal(output io.Reader, name string) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		for lines := json.NewDecoder(output); ; {
			var line journalLine
			err := lines.Decode(&line)
			if errors.Is(err, io.EOF) {
				return
			}
			if err != nil {
				yield(unit.JournalEntry{}, err)
				return
			}
			if !yield(line.entry(name), nil) {
				return
			}
		}
	}
}

// journalLine has the fields of a journal entry that journalctl prints as JSON.
type journalLine struct {
	Realtime   string      `json:"__REALTIME_TIMESTAMP"` // microseconds
	Identifier journalText `json:"SYSLOG_IDENTIFIER"`
	Comm       journalText `json:"_COMM"`
	PID        string      `json:"_PID"`
	Message    journalText `json:"MESSAGE"`
}

func (l *journalLine) entry(name string) unit.JournalEntry {
	microseconds, _ := strconv.ParseInt(l.Realtime, 10, 64)
	pid, _ := strconv.Atoi(l.PID)
	e := unit.JournalEntry{Time: time.UnixMicro(microseconds), Unit: name, Identifier: string(l.Identifier), PID: pid, Message: string(l.Message)}
	e.Identifier = cmp.Or(e.Identifier, string(l.Comm))
	return e
}

// journalText is a field of a journal entry. journalctl prints a text that is not valid UTF-8 as a
// list of bytes, and a repeated field as a list of texts.
type journalText string

// UnmarshalJSON implements [json.Unmarshaler].
func (t *journalText) UnmarshalJSON(data []byte) error {
	var text *string
	if json.Unmarshal(data, &text) == nil {
		if text != nil {
			*t = journalText(*text)
		}
		return nil
	}
	var codes []uint16 // not []byte, which JSON encodes as base64
	if json.Unmarshal(data, &codes) == nil {
		raw := make([]byte, len(codes))
		for i, c := range codes {
			raw[i] = byte(c)
		}
		*t = journalText(raw)
		return nil
	}
	var values []journalText
	if err := json.Unmarshal(data, &values); err != nil || len(values) == 0 {
		return err
	}
	*t = values[0]
	return nil
}
