package fleetctl

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/systemd"
)

type journalCmd struct {
	sshPort
	Lines  int      `default:"10" help:"Number of lines to print. A negative number prints all."`
	Follow bool     `short:"f" help:"Print new lines until interrupted."`
	Output string   `default:"short" help:"Format: short, short-iso, short-precise, json or cat. Other formats of journalctl need SSH."`
	Sudo   bool     `help:"Run journalctl with sudo if fleetctl reads the journal with SSH."`
	Units  []string `arg:"" optional:"" name:"unit" help:"Units, or patterns such as 'web@*'."`
}

// Run prints the log lines of units, for a global unit from all machines. It accepts patterns such as
// 'web@*'.
func (c *journalCmd) Run(ctx context.Context, a *app) error {
	if len(c.Units) == 0 {
		return a.fail("One unit file must be provided.")
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	var logs []unitLog
	for _, arg := range c.Units {
		units, err := matchingUnits(ctx, a, arg)
		if err != nil {
			return err
		}
		for _, u := range units {
			some, err := logsOf(ctx, a, u)
			if err != nil {
				return err
			}
			logs = append(logs, some...)
		}
	}
	if !slices.Contains([]string{"short", "short-iso", "short-precise", "json", "cat"}, c.Output) {
		return c.runJournalctl(ctx, a, logs)
	}
	return c.print(ctx, a, logs)
}

// unitLog is the journal of a unit on a machine.
type unitLog struct{ unit, machine string }

// matchingUnits returns the unit with a name, or all units that match a pattern.
func matchingUnits(ctx context.Context, a *app, arg string) ([]api.Unit, error) {
	if !strings.ContainsAny(arg, "*?[") {
		u, err := findUnit(ctx, a, parseUnitArg(arg).name)
		return []api.Unit{u}, err
	}
	all, err := a.api.Units(ctx)
	if err != nil {
		return nil, a.fail("Error retrieving list of units from repository: %v", err)
	}
	pattern := unit.Mangle(arg)
	matching := slices.DeleteFunc(all, func(u api.Unit) bool {
		ok, _ := path.Match(pattern, u.Name) // a malformed pattern matches nothing
		return !ok || !isGlobal(u) && u.MachineID == ""
	})
	if len(matching) == 0 {
		return nil, a.fail("No running unit matches %s.", arg)
	}
	return matching, nil
}

func logsOf(ctx context.Context, a *app, u api.Unit) ([]unitLog, error) {
	var logs []unitLog
	if !isGlobal(u) {
		if u.ActualState != registry.Inactive {
			logs = append(logs, unitLog{u.Name, u.MachineID})
		}
	} else {
		states, err := a.api.States(ctx, u.Name)
		if err != nil {
			return nil, a.fail("Error retrieving state of Unit %s: %v", u.Name, err)
		}
		for _, s := range states {
			logs = append(logs, unitLog{u.Name, s.MachineID})
		}
	}
	if len(logs) == 0 {
		return nil, a.fail("Unit %s does not appear to be running.", u.Name)
	}
	return logs, nil
}

// journal returns the log lines of a unit on a machine. If fleetd does not have them, for example
// because it is fleet 1.0, journal runs journalctl on the machine.
func (a *app) journal(ctx context.Context, l unitLog, opts unit.JournalOptions, port int, sudo bool) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		first := true
		for e, err := range a.api.Journal(ctx, l.machine, l.unit, opts) {
			if err != nil && first && ctx.Err() == nil {
				a.debugf("cannot get the journal of %s from fleetd: %v", l.unit, err)
				a.remoteJournal(ctx, l, opts, port, sudo)(func(e unit.JournalEntry, other error) bool {
					if other != nil {
						other = fmt.Errorf("%w; %w", err, other)
					}
					return yield(e, other)
				})
				return
			}
			if first = false; !yield(e, err) {
				return
			}
		}
	}
}

// remoteJournal returns the log lines that journalctl prints on the machine.
func (a *app) remoteJournal(ctx context.Context, l unitLog, opts unit.JournalOptions, port int, sudo bool) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		command := systemd.JournalCommand(l.unit, opts)
		if sudo {
			command = append([]string{"sudo"}, command...)
		}
		output, w := io.Pipe()
		defer output.Close()
		go func() {
			var stderr bytes.Buffer
			code, err := a.runOn(ctx, l.machine, port, command, w, &stderr)
			if err == nil && code != 0 {
				err = fmt.Errorf("journalctl ended with exit code %d: %s", code, bytes.TrimSpace(stderr.Bytes()))
			}
			w.CloseWithError(err) // nil means io.EOF
		}()
		systemd.ReadJournal(output, l.unit)(yield)
	}
}

// runJournalctl runs journalctl for one journal after the other. It serves the output formats
// that fleetctl does not implement.
func (c *journalCmd) runJournalctl(ctx context.Context, a *app, logs []unitLog) error {
	unread := map[unitLog]bool{}
	for _, l := range logs {
		command := []string{"journalctl", "--unit", l.unit, "--no-pager", "-n", strconv.Itoa(c.Lines), "--output", c.Output}
		if c.Lines < 0 {
			command[5] = "all"
		}
		if c.Sudo {
			command = append([]string{"sudo"}, command...)
		}
		if c.Follow {
			command = append(command, "-f")
		}
		code, err := a.runOn(ctx, l.machine, c.SSHPort, command, a.out, a.err)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			a.note("Error reading journal of %s: %v", l.unit, err)
			unread[l] = true
		case code != 0:
			return exitCode(code)
		}
	}
	return checkUnread(a, logs, unread)
}

// checkUnread fails if no machine has returned the journal of a unit. If only some machines of a global
// unit are missing, it warns: by default, fleetd does not serve its journals to other machines.
func checkUnread(a *app, logs []unitLog, unread map[unitLog]bool) (err error) {
	all, read := map[string]int{}, map[string]int{}
	for _, l := range logs {
		all[l.unit]++
		if !unread[l] {
			read[l.unit]++
		}
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		switch {
		case read[name] == 0:
			err = exitCode(1)
		case read[name] < all[name]:
			a.note("WARNING: The journal of %s is incomplete: read %d of %d machines.", name, read[name], all[name])
		}
	}
	return err
}

// journalLine is one message from the goroutine that reads a journal: a log line, an error, or the
// end of the journal.
type journalLine struct {
	log   unitLog
	entry unit.JournalEntry
	err   error
	end   bool
	tick  int // number of sortInterval that had passed when the line arrived
}

// sortInterval is the minimum time for which --follow buffers a log line when it merges several
// journals.
const sortInterval = 100 * time.Millisecond

// print merges the journals and prints their lines in timestamp order. When it follows several
// journals, it delays each line by one to two sortIntervals, because an older line may still
// arrive from another machine.
func (c *journalCmd) print(ctx context.Context, a *app, logs []unitLog) error {
	if c.Lines == 0 && !c.Follow {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lines := make(chan journalLine)
	for _, l := range logs {
		go func() {
			for e, err := range a.journal(ctx, l, unit.JournalOptions{Lines: c.Lines, Follow: c.Follow}, c.SSHPort, c.Sudo) {
				lines <- journalLine{log: l, entry: e, err: err}
			}
			lines <- journalLine{log: l, end: true}
		}()
	}
	var tick <-chan time.Time
	if c.Follow {
		ticker := time.NewTicker(sortInterval)
		defer ticker.Stop()
		tick = ticker.C
	}
	var waiting []journalLine
	unread := map[unitLog]bool{}
	ticks := 0
	for open := len(logs); open > 0; {
		select {
		case l := <-lines:
			switch {
			case l.end:
				open--
			case l.err != nil && ctx.Err() == nil:
				unread[l.log] = true
				a.note("Error reading journal of %s on %s: %v", l.log.unit, a.machineName(ctx, l.log.machine, false), l.err)
			case l.err != nil:
			case c.Follow && len(logs) == 1:
				a.say("%s", c.format(l))
			default:
				l.tick = ticks
				waiting = append(waiting, l)
			}
		case <-tick:
			waiting = c.printUntil(a, waiting, ticks)
			ticks++
		}
	}
	c.printUntil(a, waiting, ticks+1)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return checkUnread(a, logs, unread)
}

// printUntil prints the buffered lines that arrived before
// the given tick. To keep the output sorted, it also prints all lines with older timestamps. It
// returns the lines that stay buffered.
func (c *journalCmd) printUntil(a *app, lines []journalLine, tick int) []journalLine {
	slices.SortStableFunc(lines, func(x, y journalLine) int { return x.entry.Time.Compare(y.entry.Time) })
	n := len(lines)
	for n > 0 && lines[n-1].tick >= tick {
		n--
	}
	for _, l := range lines[:n] {
		a.say("%s", c.format(l))
	}
	return lines[n:]
}

func (c *journalCmd) format(l journalLine) string {
	switch c.Output {
	case "cat":
		return l.entry.Message
	case "json": // with the field names of journalctl
		text, _ := json.Marshal(map[string]string{ // cannot fail
			"__REALTIME_TIMESTAMP": strconv.FormatInt(l.entry.Time.UnixMicro(), 10),
			"_MACHINE_ID":          l.log.machine,
			"_SYSTEMD_UNIT":        l.log.unit,
			"SYSLOG_IDENTIFIER":    l.entry.Identifier,
			"_PID":                 strconv.Itoa(l.entry.PID),
			"MESSAGE":              l.entry.Message,
		})
		return strings.ReplaceAll(string(text), "\x7f", `\u007f`) // JSON has no escape \x7f
	case "short-iso":
		return formatEntry(l.log.machine, l.entry, "2006-01-02T15:04:05-0700")
	case "short-precise":
		return formatEntry(l.log.machine, l.entry, time.StampMicro)
	}
	return formatEntry(l.log.machine, l.entry, time.Stamp)
}

// formatEntry returns a log line in the format of journalctl, with the machine ID instead of
// the host name.
func formatEntry(machine string, e unit.JournalEntry, timeLayout string) string {
	process := e.Identifier
	if e.PID != 0 {
		process += fmt.Sprintf("[%d]", e.PID)
	}
	return fmt.Sprintf("%s %s %s: %s", e.Time.Local().Format(timeLayout), shortID(machine), process, e.Message)
}
