package hostinfo

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/wait"
)

// This file finds the services in which the kernel has killed a process for lack of memory.
//
// The state of a service does not tell. A container ends with the status 137, as after each SIGKILL, and a database that loses
// one process goes on. systemd writes a message to the journal in both cases.

// memory is the time for which a kill is reported.
const memory = 24 * time.Hour

// messageID is SD_MESSAGE_UNIT_OUT_OF_MEMORY.
const messageID = "fe6faa94e7774663a0da52717891d8ef"

// MemoryKills reads the journal only when the kernel has counted a further kill. One goroutine uses it. The zero value is ready.
type MemoryKills struct {
	count string
	last  map[string]time.Time
}

var counter = regexp.MustCompile(`(?m)^oom_kill [1-9]\d*$`)

// Find returns the time of the last kill in each service, within a day and since the boot.
func (f *MemoryKills) Find(ctx context.Context) (map[string]time.Time, error) {
	text, _ := os.ReadFile("/proc/vmstat") // without it, no kill is known
	count := string(counter.Find(text))
	if count != f.count {
		last, err := readJournal(ctx)
		if err != nil {
			return nil, err
		}
		f.count, f.last = count, last
	}
	maps.DeleteFunc(f.last, func(_ string, at time.Time) bool { return time.Since(at) > memory })
	return maps.Clone(f.last), nil
}

func readJournal(ctx context.Context) (map[string]time.Time, error) {
	if err := wait.Sleep(ctx, time.Second); err != nil { // the message follows the kill
		return nil, err
	}
	since := fmt.Sprintf("--since=-%.0fh", memory.Hours())
	out, err := command.Output(ctx, time.Minute, "journalctl", "--quiet", "--boot", since, "--output=json", "--output-fields=UNIT", "_PID=1", "MESSAGE_ID="+messageID)
	if err != nil {
		return nil, fmt.Errorf("journalctl: %w", err)
	}
	last := map[string]time.Time{}
	for lines := json.NewDecoder(bytes.NewReader(out)); ; {
		var entry struct {
			Service      string `json:"UNIT"`
			Microseconds int64  `json:"__REALTIME_TIMESTAMP,string"`
		}
		if err := lines.Decode(&entry); err == io.EOF {
			return last, nil
		} else if err != nil {
			return nil, fmt.Errorf("read the journal: %w", err)
		}
		last[entry.Service] = time.UnixMicro(entry.Microseconds)
	}
}
