//go:build linux

package probe

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
)

// needrestart finds units of the cluster that use a replaced library. Strake's file in /etc/needrestart/conf.d forbids
// their restart, so only a reboot renews them. It keeps the last answer until the packages change, because each call
// reads the memory maps of all processes.
type needrestart struct {
	root string

	mu      sync.Mutex // guards the fields below
	changed time.Time  // of dpkg's database at the last call
	needed  bool
	retry   time.Time // zero unless the last call has failed
}

func (n *needrestart) needsReboot(ctx context.Context) bool {
	const program = "usr/sbin/needrestart"
	if !exists(n.root, program) || !exists(n.root, "etc/needrestart/conf.d/strake*.conf") {
		return false
	}
	// A unit may look outdated from its start, as when it deletes its own program. That must not reboot the machine
	// each night, so the packages must have changed in this boot.
	database, err := os.Stat(filepath.Join(n.root, "var/lib/dpkg/status"))
	if err != nil || !database.ModTime().After(bootTime(n.root)) {
		return false
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	mayRetry := !n.retry.IsZero() && time.Now().After(n.retry)
	if database.ModTime().Equal(n.changed) && !mayRetry {
		return n.needed
	}
	var out bytes.Buffer
	stream := command.Stream{Out: &out, Env: []string{"STRAKE_UNITS_ONLY=1"}}
	err = stream.Run(ctx, 5*time.Minute, filepath.Join(n.root, program), "-b", "-l", "-r", "l") // batch mode, libraries, only list
	if ctx.Err() != nil {
		return n.needed
	}
	n.changed = database.ModTime()
	n.needed = bytes.Contains(out.Bytes(), []byte("NEEDRESTART-SVC: "))
	n.retry = time.Time{}
	if err != nil {
		n.retry = time.Now().Add(time.Hour)
	}
	return n.needed
}

var kernelBoot = regexp.MustCompile(`(?m)^btime (\d+)$`)

// bootTime returns the start of the first process, see proc_pid_stat(5). In a container, the kernel's boot is earlier.
// Without an answer it returns the present.
func bootTime(root string) time.Time {
	const (
		startField = 19 // after the name of the program
		tick       = 10 * time.Millisecond
	)
	kernel, _ := os.ReadFile(filepath.Join(root, "proc/stat")) // a missing file does not match
	process, _ := os.ReadFile(filepath.Join(root, "proc/1/stat"))
	boot := kernelBoot.FindSubmatch(kernel)
	fields := strings.Fields(string(process[bytes.LastIndexByte(process, ')')+1:]))
	if boot == nil || len(fields) <= startField {
		return time.Now()
	}
	seconds, _ := strconv.ParseInt(string(boot[1]), 10, 64) // the kernel writes numbers
	ticks, _ := strconv.ParseInt(fields[startField], 10, 64)
	return time.Unix(seconds, 0).Add(time.Duration(ticks) * tick)
}
