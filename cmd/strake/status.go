package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/registry"
)

type statusCmd struct{}

// Run fails if the cluster has a problem, so that a monitor can call it.
func (statusCmd) Run(ctx context.Context, c *client) error {
	s := c.status(ctx)
	s.print()
	for _, n := range s.fleet.Notices {
		if !n.Problem {
			problem{n.Text, n.Advice}.print("Warning")
		}
	}
	for _, m := range s.machines {
		if m.RolledBack != "" && !m.Switching {
			problem{fmt.Sprintf("the last upgrade of %s was rolled back: the new version %s", m.Name, m.RolledBack), "On that machine, see: journalctl -u strake -u strake-upgrade"}.print("Warning")
		}
	}
	problems := s.problems()
	if printProblems(problems); len(problems) > 0 {
		return errors.New("the cluster needs attention")
	}
	fmt.Println("\nEverything runs as desired.")
	return nil
}

// status is the state of the cluster, as this machine sees it.
type status struct {
	machines []machineStatus
	storeErr error // if it is set, the fields below are empty
	store    cluster.Status
	level    cluster.Level
	fleet    registry.Overview
	reboots  []page.RebootGroup
}

type machineStatus struct {
	trust.Machine
	report
	err error // of the request for the report
}

func (c *client) status(ctx context.Context) (s status) {
	reading, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	var err error
	if s.store, err = c.node.Status(reading); err == nil {
		s.fleet, err = registry.New(c.node.Store(), registry.Config{}).Overview(reading)
	}
	if err == nil {
		s.level, err = c.node.Level(reading)
	}
	if err == nil {
		s.reboots, err = rebootGroups(reading, c.node.Store())
	}
	if err != nil {
		s = status{storeErr: err}
	}
	var asking sync.WaitGroup
	s.machines = make([]machineStatus, len(c.id.Machines()))
	for i, m := range c.id.Machines() {
		asking.Go(func() {
			r, err := c.report(ctx, m)
			s.machines[i] = machineStatus{m, r, err}
		})
	}
	asking.Wait()
	return s
}

func (s status) print() {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "MACHINE\tADDRESS\tSTATE\tSTORE\tVERSION")
	for _, m := range s.machines {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", terminal.Cell(m.Name), m.Addr, s.state(m), s.role(m), terminal.Cell(m.version()))
	}
	if len(s.fleet.Units) > 0 {
		fmt.Fprintln(table, "\nUNIT\tDESIRED\tACTUAL\tVERDICT")
	}
	for _, u := range s.fleet.Units {
		on := map[string][]string{}
		for _, state := range u.States {
			on[state.State.Active] = append(on[state.State.Active], s.fleet.MachineName(state.Machine))
		}
		var actual []string
		for _, state := range slices.Sorted(maps.Keys(on)) {
			slices.Sort(on[state])
			actual = append(actual, state+" on "+strings.Join(on[state], ", "))
		}
		verdict := string(u.Verdict.Kind)
		if !u.Verdict.Since.IsZero() && !u.Verdict.OK {
			verdict += " since " + u.Verdict.Since.Local().Format(time.DateTime)
		}
		if u.Verdict.Restarts > 0 {
			verdict += fmt.Sprint(", restarts: ", u.Verdict.Restarts)
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", terminal.Cell(u.Name), u.DesiredState, terminal.Cell(cmp.Or(strings.Join(actual, "; "), "-")), verdict)
	}
	_ = table.Flush()
	if s.storeErr == nil {
		printLevel(s.level)
	}
	if n := len(s.store.Members); n > 0 && n < 3 {
		fmt.Printf("\nThe store needs 3 members to survive the loss of one, and has %d. See: strake token\n", n)
	}
}

func printLevel(l cluster.Level) {
	fmt.Printf("\nCluster level: %d\n", l.Current)
	for _, h := range l.Holds {
		fmt.Printf("  %s holds back level %d: %s\n", terminal.Cell(h.Machine.Name), l.Next, terminal.Cell(h.Reason))
	}
}

func (s status) state(m machineStatus) string {
	i := slices.IndexFunc(s.fleet.Machines, func(r registry.Machine) bool { return r.ID == m.ID })
	switch {
	case slices.ContainsFunc(s.reboots, func(g page.RebootGroup) bool { return slices.Contains(g.Holders, m.ID) }):
		return "rebooting"
	case m.err != nil:
		return "unreachable"
	case i >= 0 && s.fleet.Machines[i].State != schedule.Open:
		return registry.FormatMachineState(s.fleet.Machines[i].State)
	}
	return "up"
}

func (s status) role(m machineStatus) string {
	switch member, isMember := s.store.On(m.Machine); {
	case s.storeErr != nil:
		return "-"
	case !isMember:
		return "spare"
	case member.Learner:
		return "learner"
	case !member.Healthy:
		return "member (down)"
	}
	return "member"
}

// problem is something that is wrong, with the next step for the operator.
type problem struct{ what, advice string }

func (s status) problems() (all []problem) {
	if s.storeErr != nil {
		if slices.ContainsFunc(s.machines, func(m machineStatus) bool { return errors.Is(m.err, errRemoved) }) {
			return []problem{{errRemoved.Error(), "Its units may also run elsewhere. To stop them, run: strake leave --force"}}
		}
		all = append(all, s.storeProblem())
	}
	for _, m := range s.machines {
		if m.err != nil {
			all = append(all, problem{
				fmt.Sprintf("%s does not respond: %v", m.Name, m.err),
				fmt.Sprintf("Check its power, its network and \"systemctl status strake\". If it is lost for ever, run: strake remove %s", m.Name),
			})
		}
		if m.err == nil && m.MaxLevel < s.level.Current {
			all = append(all, problem{
				fmt.Sprintf("%s runs a version that is too old for cluster level %d", m.Name, s.level.Current), "Run: strake upgrade --only " + m.Name,
			})
		}
		all = append(all, m.problems(m.Machine)...)
	}
	for _, u := range s.fleet.Units {
		switch {
		case u.Problem != "" && len(u.States) == 0:
			all = append(all, problem{u.Name + ": " + u.Problem, "See: fleetctl explain " + u.Name})
		case u.Problem != "" && u.Verdict.Kind == registry.Stopped:
			all = append(all, problem{u.Name + ": " + u.Problem, "If it is a job, give it Type=oneshot. To start it again: fleetctl start " + u.Name})
		case u.Problem != "":
			all = append(all, problem{u.Name + ": " + u.Problem, "See: fleetctl status " + u.Name})
		}
	}
	for _, n := range s.fleet.Notices {
		if n.Problem {
			all = append(all, problem{n.Text, n.Advice})
		}
	}
	return all
}

// storeProblem advises a restore only if no machine in reach has a quorum, and names the member that has
// the most data.
func (s status) storeProblem() problem {
	var latest machineStatus
	for _, m := range s.machines {
		if m.err == nil && m.Failures[partStore] == "" {
			return problem{
				fmt.Sprintf("%s reaches the store, but this command does not: %v", m.Name, s.storeErr),
				"Retry, and check TCP port 2379. If all members were replaced while this machine was off, leave and join again.",
			}
		}
		if m.Applied > latest.Applied {
			latest = m
		}
	}
	advice := "Bring back a majority of the members, or the network to them."
	if latest.Applied > 0 {
		advice += fmt.Sprintf("\n  Only if they are destroyed, start a new cluster on %s. It may lack the last writes:\n", latest.Name) +
			"  (umask 077; strake recovery-key >key) && strake backup --local backup && strake leave --force && strake restore --key-file key backup"
	}
	return problem{"this machine reaches no quorum of the store, so no unit can start or move here", advice}
}

func printProblems(all []problem) {
	for _, p := range all {
		p.print("Problem")
	}
}

func (p problem) print(label string) {
	what, _, _ := strings.Cut(p.what, "\n") // the log has the rest
	fmt.Printf("\n%s: %s\n  %s\n", label, terminal.Text(what), terminal.Text(strings.ToUpper(p.advice[:1])+p.advice[1:]))
}

// report is the state of one daemon. Other versions of strake read it, too.
type report struct {
	Version   string
	Program   string // SHA-256 of the file
	Applied   uint64 // raft index of the member, or 0
	Switching bool   // an upgrade may still be rolled back
	PID       int
	Trusts    []trust.Machine
	Failures  map[part]string

	MaxLevel   int
	RolledBack string // completes "the new version ..." if the last upgrade was rolled back
}

// part is a part of the daemon that can fail alone.
type part string

const (
	partStore    part = "store"
	partGateway  part = "local etcd API"
	partUnits    part = "agent"
	partNetwork  part = "overlay network"
	partLeases   part = "subnet cleanup"
	partDNS      part = "DNS server"
	partResolver part = "DNS routing"
	partReboot   part = "reboot coordinator"
	partUpgrade  part = "upgrade"
)

func (r report) version() string {
	if r.Program == "" {
		return "-"
	}
	return fmt.Sprintf("%s (%.7s)", r.Version, r.Program)
}

func (r report) problems(m trust.Machine) (all []problem) {
	advice := map[part]string{
		partStore:    "Check its disk, and that TCP ports 2379 and 2380 are open between all machines.",
		partGateway:  "Correct " + configFile + ", and run: systemctl restart strake",
		partNetwork:  "Containers cannot reach other machines. If you need no overlay, set network.enabled to false in " + configFile + ".",
		partDNS:      "If another program has the port, change dns.listen in " + configFile + ".",
		partResolver: "Install and start systemd-resolved. With another resolver, set dns.resolved to false in " + configFile + ".",
		partReboot:   "See: locksmithctl status --all, and journalctl -u strake on that machine",
	}
	for _, p := range slices.Sorted(maps.Keys(r.Failures)) {
		all = append(all, problem{fmt.Sprintf("%s on %s: %s", p, m.Name, r.Failures[p]), cmp.Or(advice[p], "On that machine, see: journalctl -u strake")})
	}
	return all
}

func (c *client) report(ctx context.Context, m trust.Machine) (r report, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, 3*time.Second, errors.New("timeout"))
	defer cancel()
	err = c.call(ctx, m, http.MethodGet, reportPath, nil, &r)
	return r, err
}

// awaitReady waits until checkReady succeeds for this machine, and the given parts work.
func (c *client) awaitReady(ctx context.Context, parts ...part) (r report, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	err = poll(ctx, func() (err error) {
		r, err = c.checkReady(ctx, c.id.Self())
		for _, p := range parts {
			if reason := r.Failures[p]; reason != "" {
				return fmt.Errorf("%s: %s", p, reason)
			}
		}
		return err
	})
	return r, err
}

// checkReady returns an error unless a machine can run units, and has taken its place in the store.
func (c *client) checkReady(ctx context.Context, m trust.Machine) (report, error) {
	r, err := c.report(ctx, m)
	if err != nil {
		return r, err
	}
	if reason := cmp.Or(r.Failures[partStore], r.Failures[partUnits]); reason != "" {
		return r, errors.New(reason)
	}
	s, err := c.node.Status(ctx)
	if member, isMember := s.On(m); isMember && (member.Learner || !member.Healthy) || !isMember && len(s.Members) < s.Size {
		err = errors.New("it is not a voting member of the store yet")
	}
	return r, err
}

// checkMembers returns an error unless all members of the store are healthy voters, except the given ones.
func checkMembers(ctx context.Context, node *cluster.Node, except ...trust.Machine) error {
	s, err := node.Status(ctx)
	for _, m := range s.Members {
		if (!m.Healthy || m.Learner) && !slices.Contains(except, m.Machine) {
			return fmt.Errorf("the member on %s is not healthy, so the store could lose its quorum", m.Machine.Name)
		}
	}
	return err
}
