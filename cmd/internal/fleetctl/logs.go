package fleetctl

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"regexp"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/logs"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/unit"
)

// logsCmd is journalCmd with the flags and the output of "docker compose logs".
type logsCmd struct {
	nameFlags
	Follow      bool     `short:"f" help:"Print new lines until interrupted, also after a deploy or a move."`
	Tail        string   `short:"n" default:"all" placeholder:"N" help:"Number of lines from the end of each log. Default: all."`
	Since       string   `placeholder:"TIME" help:"Start, such as 42m, 7d, 14:05 or 2026-03-01T14:05:00Z."`
	Until       string   `placeholder:"TIME" help:"End, in the same form."`
	Grep        string   `short:"g" placeholder:"PATTERN" help:"Regular expression for the lines. Without a capital letter it ignores case."`
	Timestamps  bool     `short:"t" help:"Print the time of each line."`
	NoLogPrefix bool     `help:"Do not print the service before each line."`
	NoColor     bool     `hidden:""` // scripts for Docker have it, and it always holds
	Names       []string `arg:"" optional:"" name:"name" help:"Applications, services, units or patterns. Default: the application of this directory."`
}

// Run prints what the programs have written.
func (c *logsCmd) Run(ctx context.Context, a *app) error {
	j := &journalCmd{Lines: -1, Since: c.Since, Until: c.Until, Grep: c.Grep, Follow: c.Follow, Output: "cat", Units: c.Names}
	j.SSHPort = 22 // for a server without journals
	if c.Tail != "all" {
		var err error
		if j.Lines, err = strconv.Atoi(c.Tail); err != nil {
			return exitCode(usageError(fmt.Errorf("--tail takes a number or all, not %q", c.Tail)))
		}
	}
	if err := j.readOptions(true); err != nil {
		return exitCode(usageError(err))
	}
	if c.Follow && j.Lines > 0 { // also with --since
		j.options.Lines = j.Lines
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	all, err := c.resolveOrHere(ctx, a, c.Names)
	switch {
	case a.api.SawOutage() && len(c.Names) > 0:
		return j.printLocal(ctx, a, err)
	case err != nil:
		return err
	case len(all) == 0:
		return a.fail("This directory is no application, so name one. See: fleetctl application list")
	}
	j.logs = newLogFormat(c, mainUnitsOf(all))
	return j.show(ctx, a, all)
}

// logFormat writes lines such as "web-1  | text".
type logFormat struct {
	*logsCmd
	services   map[string]bool // the Compose services, such as "shop-web"
	globals    map[string]bool // by unit
	containers map[string]bool // by name
	project    string          // "shop-" if all services are of that project, or ""
	width      int             // of the longest label so far
}

func newLogFormat(c *logsCmd, units []api.Unit) *logFormat {
	f := &logFormat{logsCmd: c, services: map[string]bool{}, globals: map[string]bool{}, containers: map[string]bool{}}
	projects := map[string]bool{}
	for _, u := range units {
		stored, _ := u.Stored() // an invalid file is no service
		f.globals[u.Name] = stored.Global()
		for _, name := range stored.Profile.Names {
			if container, ok := strings.CutPrefix(name, "container:"); ok {
				f.containers[container] = true
			}
		}
		if s := stored.Profile.Compose; s.IsSet() {
			f.services[unit.Name(u.Name).Prefix()] = true
			projects[s.Project] = true
			f.project = s.Project + "-"
		}
	}
	if len(projects) > 1 {
		f.project = ""
	}
	for _, u := range units {
		f.width = max(f.width, len(f.label(u.Name)))
	}
	return f
}

// label returns "web-2" for shop-web@2.container, and the name without its type for a unit that is no Compose service.
func (f *logFormat) label(name string) string {
	n := unit.Name(name)
	if !f.services[n.Prefix()] {
		return n.Stem()
	}
	return strings.TrimPrefix(n.Prefix(), f.project) + "-" + cmp.Or(n.Instance(), "1")
}

func (f *logFormat) format(l api.LogLine, machine string) string {
	var prefix string
	if !f.NoLogPrefix {
		label := f.label(l.Log.Unit)
		if f.globals[l.Log.Unit] {
			label += " on " + machine
		}
		f.width = max(f.width, len(label))
		prefix = label + strings.Repeat(" ", f.width-len(label)) + "  | "
	}
	if f.Timestamps {
		prefix += l.Entry.Time.UTC().Format("2006-01-02T15:04:05.000000000Z ")
	}
	return prefix + strings.ReplaceAll(strings.TrimSuffix(l.Entry.Message, "\n"), "\n", "\n"+prefix)
}

// programLines is a source without the lines that systemd and Podman write about a unit.
type programLines struct {
	api.JournalSource
	containers map[string]bool // by name
}

// Journal counts only the lines that it yields.
func (p programLines) Journal(ctx context.Context, machine, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	isWanted := func(e unit.JournalEntry) bool { return p.isFromProgram(name, e) }
	return logs.Only(isWanted, opts, func(o unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
		return p.JournalSource.Journal(ctx, machine, name, o)
	})
}

var (
	containerID = regexp.MustCompile(`^[0-9a-f]{64}$`)
	// helperService matches the services that make the networks, volumes and images of a container.
	helperService = regexp.MustCompile(`-(network|volume|image|build)$`)
)

func (p programLines) isFromProgram(name string, e unit.JournalEntry) bool {
	n := unit.Name(name)
	switch {
	case e.Identifier == "systemd":
		return false
	case e.Identifier == "strake":
		return e.PID != 0
	case !n.IsQuadlet(), p.containers[e.Identifier]:
		return true
	case twin.Original(e.Identifier+".container") == n.Stem()+".container": // Podman names what it has started
		return !containerID.MatchString(e.Message) && !p.containers[strings.TrimSuffix(e.Message, "-stand-in")]
	}
	return e.Identifier != "podman" && e.Identifier != "conmon" && !helperService.MatchString(e.Identifier)
}
