package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// demo runs a list of steps on the cluster and prints the results. A step fails
// if the cluster does not reach the expected state within stepTimeout.
type demo struct {
	*cluster
	*printer
}

const stepTimeout = 60 * time.Second

func (d *demo) run(ctx context.Context) error {
	fmt.Fprintf(d.w, "Strake: %d machines in one process, on loopback.\n", len(d.machines))
	for _, step := range []func(context.Context) error{
		d.startStore, d.bootMachines, d.startUnits, d.checkPlacement,
		d.stopLeader, d.disconnectLeader, d.killMachine, d.rebootAll,
	} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	d.heading("All steps succeeded.")
	return nil
}

func (d *demo) startStore(ctx context.Context) error {
	d.heading("Start the key-value store")
	if err := d.startMembers(ctx); err != nil {
		return err
	}
	leader, err := d.awaitLeader(ctx)
	if err != nil {
		return err
	}
	d.logf("%d members at %s; the leader is %s", len(d.members()), strings.Join(d.endpoints(), " "), leader.name)
	return nil
}

// awaitLeader waits until the store has a leader and returns its machine.
func (d *demo) awaitLeader(ctx context.Context) (*machine, error) {
	// A quorum read waits for a leader.
	if err := d.retry(ctx, func() error {
		_, err := d.store.Get(ctx, "/", kv.GetOptions{Quorum: true})
		return err
	}); err != nil {
		return nil, fmt.Errorf("no leader: %w", err)
	}
	var m *machine
	err := d.await(ctx, "a leader", func() string {
		var ok bool
		if m, ok = d.leader(nil); !ok {
			return "no member is the leader"
		}
		return ""
	})
	return m, err
}

// retry calls the function f again while the store has no leader or does not
// answer in time. f must be idempotent: a failed attempt may have changed the
// store.
func (d *demo) retry(ctx context.Context, f func() error) error {
	for begin := time.Now(); ; {
		err := f()
		if err == nil || !isTemporary(err) || time.Since(begin) > stepTimeout {
			return err
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return err
		}
	}
}

// isTemporary reports whether err can be caused by the loss of a leader or member.
func isTemporary(err error) bool {
	return errors.Is(err, kv.ErrNotApplied) || errors.Is(err, kv.ErrOutcomeUnknown) || errors.Is(err, kv.ErrInternal) ||
		errors.Is(err, context.DeadlineExceeded)
}

func (d *demo) bootMachines(ctx context.Context) error {
	d.heading("Boot the machines from cloud-config.yaml")
	for _, m := range d.machines {
		if err := m.boot(ctx); err != nil {
			return err
		}
	}
	if err := d.retry(ctx, func() (err error) {
		d.cache, err = d.registry.Follow(ctx, registry.Scope{States: true})
		return err
	}); err != nil {
		return err
	}
	if err := d.await(ctx, "all machines to join", func() string {
		if n := len(d.cache.Machines()); n != len(d.machines) {
			return fmt.Sprintf("%d of %d machines", n, len(d.machines))
		}
		return ""
	}); err != nil {
		return err
	}
	if err := d.await(ctx, "a subnet for each machine", d.missingSubnet); err != nil {
		return err
	}
	rows := [][]string{{"MACHINE", "ID", "IP", "METADATA", "SUBNET"}}
	for _, m := range d.machines {
		run, err := m.running()
		if err != nil {
			return err
		}
		rows = append(rows, []string{
			m.name, m.id[:8], m.ip.String(), m.CoreOS.Fleet.Lookup("FLEET_METADATA"), run.network.Status().Lease.Subnet.String(),
		})
	}
	d.logf("%d machines have joined, and each has leased a subnet", len(d.machines))
	d.table(rows)
	return nil
}

// missingSubnet describes a machine that has no subnet, or that does not know
// the subnets of all others. It returns "" if there is no such machine.
func (d *demo) missingSubnet() string {
	for _, m := range d.machines {
		run, err := m.running()
		if err != nil {
			return err.Error()
		}
		if st := run.network.Status(); st.Phase != overlay.PhaseHeld || st.Peers != len(d.machines)-1 {
			return fmt.Sprintf("%s: %s, %d peers", m.name, st.Phase, st.Peers)
		}
	}
	return ""
}

// instances are the instances to start for the templates in units/.
var instances = map[string][]string{
	"web@.service":      {"1", "2", "3", "4", "5", "6"},
	"announce@.service": {"1", "2"},
}

func (d *demo) startUnits(ctx context.Context) error {
	d.heading("Submit and start the units")
	for _, u := range d.units {
		names := []string{u.Name}
		if unit.Name(u.Name).IsTemplate() {
			if err := d.submit(ctx, u, registry.Inactive); err != nil {
				return err
			}
			names = nil
			for _, i := range instances[u.Name] {
				names = append(names, strings.Replace(u.Name, "@", "@"+i, 1))
			}
		}
		for _, name := range names {
			if err := d.submit(ctx, unit.Unit{Name: name, File: u.File}, registry.Launched); err != nil {
				return err
			}
		}
	}
	begin := time.Now()
	if err := d.awaitUnits(ctx); err != nil {
		return err
	}
	d.logf("all units are running, %s after the last request", short(time.Since(begin)))
	return nil
}

// submit creates a unit. If the unit exists, from an earlier run or an earlier
// attempt, submit updates its file and desired state.
func (d *demo) submit(ctx context.Context, u unit.Unit, desired registry.State) error {
	return d.retry(ctx, func() error {
		err := d.registry.CreateUnit(ctx, u.Name, u.File, desired)
		if !errors.Is(err, registry.ErrUnitExists) {
			return err
		}
		old, err := d.registry.Unit(ctx, u.Name)
		if err == nil && old.Hash != u.File.Hash() {
			return d.registry.ReplaceUnit(ctx, u.Name, u.File, desired)
		}
		if err == nil && old.DesiredState != desired {
			return d.registry.SetDesiredState(ctx, u.Name, desired)
		}
		return err
	})
}

// checkPlacement checks that the placement of the units follows their [X-Fleet]
// options.
func (d *demo) checkPlacement(context.Context) error {
	rows := [][]string{{"UNIT", "MACHINE", "ACTIVE", "SUB"}}
	for _, u := range d.cache.Units() {
		for _, st := range d.cache.States(u.Name) {
			rows = append(rows, []string{u.Name, d.hostname(st.Machine), st.State.Active, st.State.Sub})
		}
	}
	d.table(rows)

	webs := map[string]string{} // by machine
	for _, u := range d.cache.Units() {
		if !strings.HasPrefix(u.Name, "web@") || u.Machine == "" {
			continue
		}
		if other := webs[u.Machine]; other != "" {
			return fmt.Errorf("%s and %s are both on %s", other, u.Name, d.hostname(u.Machine))
		}
		webs[u.Machine] = u.Name
	}
	announce, _ := d.cache.Unit("announce@1.service")
	web, _ := d.cache.Unit("web@1.service")
	if announce.Machine != web.Machine {
		return fmt.Errorf("%s is on %s, but %s on %s", announce.Name, d.hostname(announce.Machine), web.Name, d.hostname(web.Machine))
	}
	db, _ := d.cache.Unit("db.service")
	if m, _ := d.cache.Machine(db.Machine); m.Metadata["disk"] != "ssd" {
		return fmt.Errorf("%s is on %s, which has disk=%s", db.Name, d.hostname(db.Machine), m.Metadata["disk"])
	}
	d.logf("each web is on another machine, each announce is with its web, db has an ssd")
	return nil
}

// stopLeader stops the store's leader cleanly and starts it again.
func (d *demo) stopLeader(ctx context.Context) error {
	d.heading("Stop the leader of the store")
	leader, err := d.awaitLeader(ctx)
	if err != nil {
		return err
	}
	pause, err := d.writeDuring(ctx, func(ctx context.Context) error {
		if err := leader.etcd.stop(ctx); err != nil {
			return err
		}
		leader.etcd = nil
		return d.awaitNewLeader(ctx, leader)
	})
	if err != nil {
		return err
	}
	d.logf("the longest pause between two writes was %s", short(pause))
	if err := leader.startEtcd(ctx); err != nil {
		return err
	}
	return d.awaitCaughtUp(ctx, leader)
}

// disconnectLeader disconnects the store's leader from the network for a while.
func (d *demo) disconnectLeader(ctx context.Context) error {
	d.heading("Disconnect the leader of the store from the network")
	leader, err := d.awaitLeader(ctx)
	if err != nil {
		return err
	}
	pause, err := d.writeDuring(ctx, func(ctx context.Context) error {
		leader.net.disconnect()
		return d.awaitNewLeader(ctx, leader)
	})
	if err != nil {
		return err
	}
	d.logf("the longest pause between two writes was %s", short(pause))
	leader.net.connect()
	if err := d.awaitCaughtUp(ctx, leader); err != nil {
		return err
	}
	return d.awaitUnits(ctx)
}

// awaitNewLeader waits until the store has a leader on another machine than
// old.
func (d *demo) awaitNewLeader(ctx context.Context, old *machine) error {
	return d.await(ctx, "a new leader", func() string {
		m, ok := d.leader(old)
		if !ok {
			return "no leader"
		}
		d.logf("%s is the new leader", m.name)
		return ""
	})
}

// awaitCaughtUp waits until the member on m has applied all earlier writes.
func (d *demo) awaitCaughtUp(ctx context.Context, m *machine) error {
	var last kv.Event
	if err := d.retry(ctx, func() (err error) {
		last, err = d.store.Get(ctx, writeKey, kv.GetOptions{Quorum: true})
		return err
	}); err != nil {
		return err
	}
	if err := d.await(ctx, m.name+" to catch up", func() string {
		ev, err := m.etcd.Get(ctx, writeKey, kv.GetOptions{})
		if err == nil && ev.Node.ModifiedIndex >= last.Node.ModifiedIndex {
			return ""
		}
		return fmt.Sprintf("it is at index %d of %d", ev.Node.ModifiedIndex, last.Node.ModifiedIndex)
	}); err != nil {
		return err
	}
	d.logf("%s is back and has caught up", m.name)
	return nil
}

const writeKey = "/example/counter"

// writeDuring writes to the store while the function f runs, one write after
// the other. It returns the longest time between two successful writes.
func (d *demo) writeDuring(ctx context.Context, f func(context.Context) error) (longest time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	started := make(chan struct{}) // closed after some writes
	done := make(chan struct{})    // closed when f has returned
	var writer sync.WaitGroup
	writer.Go(func() {
		last := time.Now()
		// Continue until a write after the end of f has succeeded. Otherwise a
		// pause at the end would not count.
		for n, end := 0, false; !end && ctx.Err() == nil; {
			end = isClosed(done)
			if _, err := d.store.Set(ctx, writeKey, fmt.Sprint(n), kv.SetOptions{}); err != nil {
				end = false
				continue
			}
			longest = max(longest, time.Since(last))
			last = time.Now()
			if n++; n == 10 {
				close(started)
			}
		}
	})
	if err = await(ctx, started); err == nil {
		err = f(ctx)
	}
	close(done)
	writer.Wait()
	return longest, errors.Join(err, ctx.Err())
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// killMachine powers off the machine that runs db.service, and boots it later.
func (d *demo) killMachine(ctx context.Context) error {
	db, ok := d.cache.Unit("db.service")
	if !ok {
		return errors.New("db.service does not exist")
	}
	victim, ok := d.machine(db.Machine)
	if !ok {
		return fmt.Errorf("db.service is on an unknown machine: %q", db.Machine)
	}
	d.heading("Power off %s", victim.name)
	var lost []string
	for _, u := range d.cache.Units() {
		if u.Machine == victim.id {
			lost = append(lost, u.Name)
		}
	}
	d.logf("it was running %s", strings.Join(lost, ", "))
	begin := time.Now()
	victim.halt()
	if err := d.await(ctx, "db.service to run on another machine", func() string {
		u, _ := d.cache.Unit("db.service")
		if u.Machine == victim.id || !d.active(u) {
			return "db.service is not active"
		}
		return d.notRunning(victim)
	}); err != nil {
		return err
	}
	d.logf("after %s, its units are:", short(time.Since(begin)))
	for _, name := range lost {
		if u, ok := d.cache.Unit(name); ok && u.Machine != "" {
			d.logf("   %s on %s", name, d.hostname(u.Machine))
			continue
		}
		d.logf("   %s on no machine:", name)
		d.text(d.explain(name))
	}
	begin = time.Now()
	if err := victim.boot(ctx); err != nil {
		return err
	}
	if err := d.awaitUnits(ctx); err != nil {
		return err
	}
	d.logf("%s is back, and all units are running after %s", victim.name, short(time.Since(begin)))
	return nil
}

// explain returns the reason why no machine can run a unit.
func (d *demo) explain(name string) string {
	c := schedule.Cluster{Placed: map[string]string{}}
	for _, m := range d.cache.Machines() {
		c.Machines = append(c.Machines, m.Schedulable())
	}
	for _, u := range d.cache.Units() {
		c.Units = append(c.Units, u.Schedulable())
		if u.Machine != "" {
			c.Placed[u.Name] = u.Machine
		}
	}
	e, err := schedule.Explain(c, name)
	if err != nil {
		return err.Error()
	}
	return e.Describe(d.hostname)
}

// rebootAll requests a reboot of all machines at once. The reboot semaphore
// allows only one machine at a time.
func (d *demo) rebootAll(ctx context.Context) error {
	d.heading("Reboot all machines, one at a time")
	sem, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: d.store})
	if err != nil {
		return err
	}
	if err := d.retry(ctx, func() error {
		_, err := sem.SetMax(ctx, 1)
		return err
	}); err != nil {
		return err
	}
	begin := time.Now()
	for _, m := range d.machines {
		m.needReboot <- struct{}{}
	}
	for range d.machines {
		select {
		case name := <-d.reboots.finished:
			d.logf("%s has rebooted", name)
		case <-time.After(stepTimeout):
			return errors.New("timeout while waiting for a machine to reboot")
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if n := d.reboots.maxRebooting(); n != 1 {
		return fmt.Errorf("%d machines rebooted at the same time", n)
	}
	if err := d.awaitUnits(ctx); err != nil {
		return err
	}
	if err := d.await(ctx, "the release of the last semaphore slot", func() string {
		if st, err := sem.Status(ctx); err != nil || len(st.Holders) > 0 {
			return fmt.Sprintf("holders %q, error %v", st.Holders, err)
		}
		return ""
	}); err != nil {
		return err
	}
	d.logf("%d machines in %s, never two at the same time; all units are running", len(d.machines), short(time.Since(begin)))
	return nil
}

// printCommands prints commands that the user can try.
func (d *demo) printCommands() {
	d.heading("The cluster keeps running. Commands to try, in the repository's root:")
	api := fmt.Sprintf("http://%s:%s", d.machines[0].ip, apiPort)
	d.text(fmt.Sprintf(`
export ETCDCTL_ENDPOINTS=%s
go run ./cmd/etcdctl cluster-health
go run ./cmd/etcdctl ls --recursive /coreos.com/network
go run ./cmd/etcdctl set /message Hello
go run ./cmd/etcdctl watch /example --recursive --forever

export FLEETCTL_ENDPOINT=%s
go run ./cmd/fleetctl list-machines
go run ./cmd/fleetctl list-units
go run ./cmd/fleetctl journal -f hello.service
go run ./cmd/fleetctl stop web@3.service

curl %s/metrics`, d.endpoints()[0], api, api))
	fmt.Fprintln(d.w, "\nPress Ctrl-C to stop the cluster.")
}

// await calls the function missing until it returns "". Until then, missing
// returns a text that says what is missing. After stepTimeout, await returns an
// error with this text, for example "timeout while waiting for a leader: no
// member is the leader".
func (d *demo) await(ctx context.Context, what string, missing func() string) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	for {
		reason := missing()
		if reason == "" {
			return nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("timeout while waiting for %s: %s", what, reason)
		}
	}
}

func (d *demo) awaitUnits(ctx context.Context) error {
	return d.await(ctx, "all units to run", func() string { return d.notRunning(nil) })
}

// notRunning describes a unit that should be active and is not. It returns ""
// if there is no such unit. The parameter down is a machine that is off, or
// nil. While a machine is off, notRunning ignores the units that no other
// machine can run.
func (d *demo) notRunning(down *machine) string {
	for _, u := range d.cache.Units() {
		switch {
		case u.DesiredState != registry.Launched:
		case u.Global():
			for _, m := range d.machines {
				if m != down && !d.activeOn(u, m.id) {
					return d.describe(u, m.id)
				}
			}
		case !d.active(u):
			// The six instances of web need six machines. For example, announce@1 must run on the
			// machine of web@1.
			blocked := down != nil && u.Machine == "" &&
				(strings.HasPrefix(u.Name, "web@") || strings.HasPrefix(u.Name, "announce@"))
			if !blocked {
				return d.describe(u, u.Machine)
			}
		}
	}
	return ""
}

// active reports whether a unit is active on the machine where it is scheduled.
func (d *demo) active(u registry.Unit) bool { return d.activeOn(u, u.Machine) }

func (d *demo) activeOn(u registry.Unit, machine string) bool {
	return slices.ContainsFunc(d.cache.States(u.Name), func(st registry.UnitState) bool {
		return st.Machine == machine && st.State.Active == "active"
	})
}

// describe returns the state of a unit on a machine, and the last two lines of
// its journal. The last line alone often says only that the unit has failed.
func (d *demo) describe(u registry.Unit, machine string) string {
	if machine == "" {
		return u.Name + " is on no machine"
	}
	text := fmt.Sprintf("%s on %s", u.Name, d.hostname(machine))
	for _, st := range d.cache.States(u.Name) {
		if st.Machine == machine {
			text += fmt.Sprintf(" is %s (%s)", st.State.Active, st.State.Sub)
		}
	}
	for e, err := range d.Journal(d.ctx, machine, u.Name, unit.JournalOptions{Lines: 2}) {
		if err == nil {
			text += "; " + e.Message
		}
	}
	return text
}

// printer prints the steps of the demo, at most 80 columns wide.
type printer struct {
	w     io.Writer
	begin time.Time
	step  int
	title string // title of the current step
}

func newPrinter(w io.Writer) *printer { return &printer{w: w, begin: time.Now()} }

// heading begins a step.
func (p *printer) heading(format string, args ...any) {
	p.step++
	p.title = fmt.Sprintf(format, args...)
	fmt.Fprintf(p.w, "\n%d. %s\n", p.step, p.title)
}

// logf prints a message with the time since the start.
func (p *printer) logf(format string, args ...any) {
	prefix := fmt.Sprintf("%6.2fs  ", time.Since(p.begin).Seconds())
	for _, line := range wrap(fmt.Sprintf(format, args...), 80-len(prefix)) {
		fmt.Fprintf(p.w, "%s%s\n", prefix, line)
		prefix = strings.Repeat(" ", len(prefix))
	}
}

// text prints indented lines. It wraps lines that are too long.
func (p *printer) text(text string) {
	const indent = "   "
	for line := range strings.SplitSeq(strings.Trim(text, "\n"), "\n") {
		if len(indent+line) <= 80 {
			fmt.Fprintf(p.w, "%s%s\n", indent, line)
			continue
		}
		for i, part := range wrap(line, 80-2*len(indent)) {
			fmt.Fprintf(p.w, "%s%s%s\n", indent, strings.Repeat(" ", min(i, 1)*len(indent)), part)
		}
	}
}

// table prints rows in columns. The first row is the header.
func (p *printer) table(rows [][]string) {
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i, cell := range row {
			widths[i] = max(widths[i], len(cell))
		}
	}
	for _, row := range rows {
		var b strings.Builder
		for i, cell := range row {
			fmt.Fprintf(&b, "%-*s  ", widths[i], cell)
		}
		fmt.Fprintf(p.w, "   %s\n", strings.TrimRight(b.String(), " "))
	}
}

// wrap splits text between words into lines of at most width columns.
func wrap(text string, width int) []string {
	var lines []string
	line := ""
	for _, word := range strings.Fields(text) {
		switch {
		case line == "":
			line = word
		case len(line)+1+len(word) <= width:
			line += " " + word
		default:
			lines = append(lines, line)
			line = word
		}
	}
	return append(lines, line)
}

// short formats a duration as "120 ms" or "1.5 s".
func short(d time.Duration) string {
	if d < time.Second {
		return fmt.Sprintf("%d ms", d.Milliseconds())
	}
	return fmt.Sprintf("%.1f s", d.Seconds())
}
