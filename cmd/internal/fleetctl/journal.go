package fleetctl

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/systemd"
)

type journalCmd struct {
	sshPort
	Lines       int      `default:"10" help:"Number of lines to print. A negative number prints all, as do --since, --until and --grep by default."`
	Since       string   `placeholder:"TIME" help:"Start, such as 2h, 7d, 14:05 or 2026-03-01."`
	Until       string   `placeholder:"TIME" help:"End, in the same form."`
	Grep        string   `short:"g" placeholder:"PATTERN" help:"Regular expression for the lines. Without a capital letter it ignores case."`
	Application string   `placeholder:"NAME" help:"All units of this application."`
	Follow      bool     `short:"f" help:"Print new lines until interrupted, also after a move."`
	Output      string   `default:"short" help:"Format: short, short-iso, short-precise, json or cat. Other formats of journalctl need SSH."`
	Sudo        bool     `help:"Run journalctl with sudo if fleetctl reads the journal with SSH."`
	Units       []string `arg:"" optional:"" name:"name" help:"Applications, services, units, or patterns such as 'web@*'."`

	logs      *logFormat    // nil unless the command is "logs"
	earlier   []api.UnitLog // on machines that the units have left
	options   unit.JournalOptions
	isPartial bool // a machine of the cluster may have more lines
}

// isSearch reports whether the user asks for all lines of some kind. Then a missing journal is an error.
func (c *journalCmd) isSearch() bool { return c.Since+c.Until+c.Grep != "" }

// Run prints the log lines of units, for a global unit from all machines, and for others also from their
// earlier machines. It accepts patterns such as 'web@*'.
func (c *journalCmd) Run(ctx context.Context, a *app, line *kong.Context) error {
	if len(c.Units) == 0 && c.Application == "" {
		return a.fail("One unit file must be provided.")
	}
	if err := c.readOptions(isGiven(line, "lines")); err != nil {
		return exitCode(usageError(err))
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	all, err := c.resolve(ctx, a)
	if a.api.SawOutage() && c.hasOwnFormat() && len(c.Units) > 0 {
		return c.printLocal(ctx, a, err)
	}
	if missing, ok := errors.AsType[*deploy.NotFoundError](err); ok && missing.Unit == "" {
		return a.fail(noRunningUnit, missing.Name)
	}
	switch {
	case errors.Is(err, deploy.ErrNoApplication):
		return a.fail("Application %s does not exist.", c.Application)
	case err != nil:
		return a.failName(err)
	}
	return c.show(ctx, a, all)
}

const noRunningUnit = "No running unit matches %s."

// resolve returns the meanings of the arguments. Unlike in other commands, --application adds to them.
func (c *journalCmd) resolve(ctx context.Context, a *app) (all []deploy.Selection, _ error) {
	r := nameFlags{}.resolver(a)
	for _, name := range c.Units {
		s, err := r.Resolve(ctx, name)
		if err != nil {
			return nil, err
		}
		all = append(all, s)
	}
	if c.Application == "" {
		return all, nil
	}
	s, err := r.Application(ctx, c.Application)
	return append(all, s), err
}

// unitsToRead leaves out the units of a pattern that have no machine, unless the command wants their earlier lines.
func (c *journalCmd) unitsToRead(s deploy.Selection) []api.Unit {
	if s.Kind != deploy.KindPattern || c.readsUnloaded() {
		return s.Main()
	}
	return slices.DeleteFunc(s.Main(), func(u api.Unit) bool { return !u.IsGlobal() && u.MachineID == "" })
}

// readsUnloaded is false for a plain journal. As in fleet 1.0, an unloaded unit has none.
func (c *journalCmd) readsUnloaded() bool { return c.isSearch() || c.logs != nil }

// show prints the lines of the selected units.
func (c *journalCmd) show(ctx context.Context, a *app, all []deploy.Selection) error {
	for _, s := range all {
		if len(c.unitsToRead(s)) == 0 {
			return a.fail(noRunningUnit, s.Name)
		}
	}
	var logs, movable []api.UnitLog
	var global []string
	mayCome := c.logs != nil // a unit is between two machines, or may be started later
	for _, u := range gather(all, c.unitsToRead) {
		mayCome = mayCome || u.DesiredState == record.Launched && !unit.Name(u.Name).IsTemplate()
		some, err := logsOf(ctx, a, u)
		if err != nil {
			return err
		}
		if logs = append(logs, some...); !u.IsGlobal() {
			movable = append(movable, cmp.Or(append(some, api.UnitLog{Unit: u.Name})...))
		} else {
			global = append(global, u.Name)
		}
		if some == nil {
			a.note("Unit %s does not appear to be running.", u.Name)
		}
	}
	if !c.hasOwnFormat() && logs != nil {
		return c.runJournalctl(ctx, a, logs)
	}
	if c.Follow && (logs != nil || mayCome) && c.hasOwnFormat() {
		return c.follow(ctx, a, all)
	}
	if c.Follow {
		return exitCode(1)
	}
	if err := c.findEarlier(ctx, a, movable, global); err != nil && c.isSearch() {
		c.isPartial = true
		a.note("Error retrieving the earlier machines: %v", err)
	}
	if len(logs)+len(c.earlier) == 0 && c.logs == nil {
		return exitCode(1)
	}
	return c.print(ctx, a, logs)
}

// findEarlier sets c.earlier, and names the machines whose lines are out of reach.
func (c *journalCmd) findEarlier(ctx context.Context, a *app, movable []api.UnitLog, global []string) error {
	find := a.api.EarlierLogs
	if c.readsUnloaded() {
		find = a.api.AllEarlierLogs
	}
	earlier, absent, errLogs := find(ctx, movable)
	machines, err := a.api.Names(ctx)
	if c.earlier = earlier; errLogs != nil || err != nil {
		return cmp.Or(errLogs, err)
	}
	var down []string
	hasNames := false // the cluster forgets a machine without a name as soon as it is down
	for id, m := range machines {
		isReplaced := m.Name != "" && machines.Of(id) != m.Name // another machine has taken its name
		if hasNames = hasNames || m.Name != ""; m.Down && !isReplaced {
			down = append(down, m.Name)
		}
	}
	for _, name := range global {
		absent[name] = down
	}
	for _, name := range slices.Sorted(maps.Keys(absent)) {
		for _, machine := range slices.Sorted(slices.Values(absent[name])) {
			if hasNames && !slices.Contains(down, machine) {
				a.note("Older lines of %s were on a machine that has left the cluster: %s", name, machine)
				continue
			}
			c.isPartial = true
			a.note("Older lines of %s may be on a machine that is down: %s", name, machine)
		}
	}
	return nil
}

// readOptions sets c.options. The machines may send more lines than the user wants, and print keeps the last ones.
func (c *journalCmd) readOptions(hasLines bool) (err error) {
	o, now := &c.options, time.Now()
	*o = unit.JournalOptions{Lines: c.Lines, Follow: c.Follow, Grep: c.Grep}
	var errs [3]error
	o.Since, errs[0] = api.ParseSince(c.Since, now)
	o.Until, errs[1] = api.ParseSince(c.Until, now)
	// A time of day that is still to come means yesterday only if --since is an earlier time of that day.
	day := now.Format(time.DateOnly) + " "
	_, notOfDay := api.ParseSince(day+c.Since, now)
	if today, err := api.ParseSince(day+c.Until, now); err == nil && (notOfDay != nil || o.Until.Before(o.Since)) {
		o.Until = today
	}
	_, errs[2] = regexp.Compile(c.Grep)
	switch err := errors.Join(errs[:]...); {
	case err != nil || !c.isSearch():
		return err
	case !c.hasOwnFormat():
		return fmt.Errorf("--since, --until and --grep do not work with --output %s", c.Output)
	case c.Until != "" && (c.Follow || o.Until.Before(o.Since)):
		return errors.New("--until must not be before --since, and does not work with --follow")
	case !c.Follow || c.Since != "":
		o.Lines = -1
	}
	if !hasLines {
		c.Lines = -1
	}
	if !c.Follow {
		o.Last = max(c.Lines, 0)
	}
	return nil
}

func (c *journalCmd) hasOwnFormat() bool {
	return slices.Contains([]string{"short", "short-iso", "short-precise", "json", "cat"}, c.Output)
}

func logsOf(ctx context.Context, a *app, u api.Unit) ([]api.UnitLog, error) {
	var logs []api.UnitLog
	if !u.IsGlobal() {
		if u.ActualState != record.Inactive {
			logs = append(logs, api.UnitLog{Unit: u.Name, MachineID: u.MachineID})
		}
	} else {
		states, err := a.api.States(ctx, u.Name)
		if err != nil {
			return nil, a.fail("Error retrieving state of Unit %s: %v", u.Name, err)
		}
		for _, s := range states {
			logs = append(logs, api.UnitLog{Unit: u.Name, MachineID: s.MachineID})
		}
	}
	return logs, nil
}

// journals is the api.JournalSource of fleetctl.
type journals struct {
	*app
	port int // of SSH
	sudo bool
	// served has the IDs of the machines whose journals fleetd has sent. Their errors are outages, so SSH is no help.
	served *sync.Map
}

func (c *journalCmd) source(a *app) api.JournalSource {
	all := newJournals(a, c.SSHPort, c.Sudo)
	if c.logs != nil {
		return programLines{all, c.logs.containers}
	}
	return all
}

func newJournals(a *app, port int, sudo bool) journals { return journals{a, port, sudo, new(sync.Map)} }

// Journal returns the log lines of a unit on a machine. If fleetd does not have them, for example
// because it is fleet 1.0, Journal runs journalctl on the machine.
func (j journals) Journal(ctx context.Context, machine, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		for e, err := range j.api.Journal(ctx, machine, name, opts) {
			_, isServed := j.served.Load(machine)
			isRefused := err != nil && !isServed && !errors.Is(err, unit.ErrNotLoaded)
			if isRefused && ctx.Err() == nil && !j.hasGrant {
				j.debugf("cannot get the journal of %s from fleetd: %v", name, err)
				j.remoteJournal(ctx, machine, name, opts)(func(e unit.JournalEntry, other error) bool {
					if other != nil {
						other = fmt.Errorf("%w; %w", err, other)
					}
					return yield(e, other)
				})
				return
			}
			if err == nil && !isServed {
				j.served.Store(machine, true)
			}
			if !yield(e, err) {
				return
			}
		}
	}
}

// remoteJournal returns the log lines that journalctl prints on the machine.
func (j journals) remoteJournal(ctx context.Context, machine, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		command := systemd.JournalCommand(name, opts)
		if j.sudo {
			command = append([]string{"sudo"}, command...)
		}
		output, w := io.Pipe()
		defer output.Close()
		go func() {
			var stderr bytes.Buffer
			code, err := j.runOn(ctx, machine, j.port, command, w, &stderr)
			if err == nil && code != 0 {
				err = fmt.Errorf("journalctl ended with exit code %d: %s", code, bytes.TrimSpace(stderr.Bytes()))
			}
			w.CloseWithError(err) // nil means io.EOF
		}()
		opts.Filter(systemd.ReadJournal(output, name))(yield)
	}
}

// runJournalctl runs journalctl for one journal after the other. It serves the output formats
// that fleetctl does not implement.
func (c *journalCmd) runJournalctl(ctx context.Context, a *app, logs []api.UnitLog) error {
	unread := map[api.UnitLog]bool{}
	for _, l := range logs {
		command := []string{"journalctl", "--unit", l.Unit, "--no-pager", "-n", strconv.Itoa(c.Lines), "--output", c.Output}
		if c.Lines < 0 {
			command[5] = "all"
		}
		if c.Sudo {
			command = append([]string{"sudo"}, command...)
		}
		if c.Follow {
			command = append(command, "-f")
		}
		code, err := a.runOn(ctx, l.MachineID, c.SSHPort, command, a.out, a.err)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			a.note("Error reading journal of %s: %v", l.Unit, err)
			unread[l] = true
		case code != 0:
			return exitCode(code)
		}
	}
	return checkUnread(a, logs, unread)
}

// checkUnread fails if no machine has returned the journal of a unit. If only some machines of a global
// unit are missing, it warns: by default, fleetd does not serve its journals to other machines.
func checkUnread(a *app, logs []api.UnitLog, unread map[api.UnitLog]bool) (err error) {
	all, read := map[string]int{}, map[string]int{}
	for _, l := range logs {
		all[l.Unit]++
		if !unread[l] {
			read[l.Unit]++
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

// follow prints the lines of the selected units until ctx ends.
func (c *journalCmd) follow(ctx context.Context, a *app, all []deploy.Selection) error {
	watch := a.api.WatchLogs(func(u api.Unit) bool {
		return slices.ContainsFunc(all, func(s deploy.Selection) bool { return s.Has(u) })
	})
	if c.Lines == 0 { // for a source, 0 means 10
		c.options.Since = time.Now()
	}
	for l, err := range api.FollowJournals(ctx, c.source(a), watch, c.options) {
		switch {
		case err != nil && l.Log.Unit == "":
			return a.fail("Error following the journal: %v", err)
		case err != nil:
			noteUnread(ctx, a, l.Log, err)
		default:
			a.say("%s", c.format(l, a.nameColumn(ctx, l.Log.MachineID)))
		}
	}
	return cmp.Or[error](ctx.Err(), exitCode(1))
}

func noteUnread(ctx context.Context, a *app, l api.UnitLog, err error) {
	a.note("Error reading journal of %s on %s: %v", l.Unit, a.machineName(ctx, l.MachineID, false), err)
}

// countDropped adds up the lines that journald has dropped from each journal.
func countDropped(lines iter.Seq2[api.LogLine, error], dropped map[api.UnitLog]int) iter.Seq2[api.LogLine, error] {
	return func(yield func(api.LogLine, error) bool) {
		for l, err := range lines {
			if n := l.Entry.Dropped(); n > 0 {
				dropped[l.Log] += n
			}
			if !yield(l, err) {
				return
			}
		}
	}
}

// print merges the journals and prints their lines in timestamp order.
func (c *journalCmd) print(ctx context.Context, a *app, logs []api.UnitLog) error {
	if c.Lines == 0 {
		return nil
	}
	unread := map[api.UnitLog]bool{}
	dropped := map[api.UnitLog]int{}
	lines := countDropped(api.MergeJournals(ctx, c.source(a), slices.Concat(logs, c.earlier), c.options), dropped)
	cut := c.earlier
	if c.options.Lines < 0 {
		cut = slices.Concat(logs, c.earlier)
	}
	out := bufio.NewWriterSize(a.out, 64<<10)
	names := map[string]string{}
	for l, err := range api.LastLines(lines, c.Lines, cut) {
		if err != nil {
			unread[l.Log] = true
			_ = out.Flush() // the last Flush returns the error again
			noteUnread(ctx, a, l.Log, err)
			continue
		}
		if names[l.Log.MachineID] == "" {
			names[l.Log.MachineID] = a.nameColumn(ctx, l.Log.MachineID)
		}
		if _, err := out.WriteString(terminal.Text(c.format(l, names[l.Log.MachineID])) + "\n"); err != nil {
			return err
		}
	}
	if err := cmp.Or(out.Flush(), ctx.Err()); err != nil {
		return err
	}
	for _, l := range slices.Concat(logs, c.earlier) {
		if dropped[l] > 0 && c.isSearch() {
			c.isPartial = true
			a.note("journald on %s has dropped %d lines of %s, because the unit logged too fast. See LogRateLimitBurst= in systemd.exec(5).",
				a.machineName(ctx, l.MachineID, false), dropped[l], l.Unit)
		}
	}
	if c.isSearch() && (c.isPartial || len(unread) > 0) {
		return a.fail("The search is incomplete.")
	}
	if logs == nil {
		logs = c.earlier
	}
	return checkUnread(a, logs, unread)
}

func (c *journalCmd) format(l api.LogLine, machine string) string {
	if c.logs != nil {
		return c.logs.format(l, machine)
	}
	switch c.Output {
	case "cat":
		return l.Entry.Message
	case "json": // with the field names of journalctl
		return jsonLine(map[string]string{
			"__REALTIME_TIMESTAMP": strconv.FormatInt(l.Entry.Time.UnixMicro(), 10),
			"_MACHINE_ID":          l.Log.MachineID,
			"_SYSTEMD_UNIT":        l.Log.Unit,
			"SYSLOG_IDENTIFIER":    l.Entry.Identifier,
			"_PID":                 strconv.Itoa(l.Entry.PID),
			"MESSAGE":              l.Entry.Message,
		})
	case "short-iso":
		return formatEntry(machine, l.Entry, "2006-01-02T15:04:05-0700")
	case "short-precise":
		return formatEntry(machine, l.Entry, time.StampMicro)
	}
	return formatEntry(machine, l.Entry, time.Stamp)
}

// jsonLine returns JSON that the escaping for terminals leaves valid: JSON has no escape \x7f.
func jsonLine[T map[string]string | record.Event](v T) string {
	text, _ := json.Marshal(v) // cannot fail
	return strings.ReplaceAll(string(text), "\x7f", `\u007f`)
}

// formatEntry returns a log line in the format of journalctl.
func formatEntry(machine string, e unit.JournalEntry, timeLayout string) string {
	process := e.Identifier
	if e.PID != 0 {
		process += fmt.Sprintf("[%d]", e.PID)
	}
	return fmt.Sprintf("%s %s %s: %s", e.Time.Local().Format(timeLayout), machine, process, strings.TrimSuffix(e.Message, "\n"))
}
