package quadlet

import (
	"context"
	"errors"
	"io/fs"
	"iter"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/net/netns"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// privatePorts are the ports of a Forward that the files of a unit name.
type privatePorts struct {
	TCP, UDP map[uint16]uint16
	// IsClosed is true for an isolated container. Otherwise each TCP port on which it listens is forwarded, too.
	IsClosed bool `json:",omitempty"`
}

// privatePortsOf returns nil for a unit that gets no private address.
func privatePortsOf(u unit.Unit, b podman.Bundle) *privatePorts {
	main := b.Parts[0]
	hasOneNamespace := slices.Contains([]string{"Container", "Pod"}, podman.Section(main.Name))
	if !hasOneNamespace || main.IsOneOff() {
		return nil
	}
	p := &privatePorts{TCP: map[uint16]uint16{}, UDP: map[uint16]uint16{}}
	p.IsClosed = main.IsComposeService() || slices.ContainsFunc(b.Attachments(main), isIsolated)
	options, _, _ := unit.ParseOptions(u.Name, u.File) // an invalid file has no routes
	for _, route := range options.Routes {
		if route.Private {
			p.TCP[route.Target] = route.Target
		}
	}
	ports := unit.ProfileOf(u.Name, u.File).Ports
	for _, port := range ports {
		if port.IsPrivate() {
			p.add(port.Port.Number, port.Port)
		}
	}
	for _, port := range ports { // a published port means the same at each address
		if number := port.Published.Port(); number != 0 {
			p.add(number, port.Port)
		}
	}
	return p
}

func (p *privatePorts) add(number uint16, to unit.Port) {
	if to.UDP {
		p.UDP[number] = to.Number
	} else {
		p.TCP[number] = to.Number
	}
}

func isIsolated(a podman.Attachment) bool {
	options, _ := driverOptions(a.File())
	isolate := options["isolate"]
	return podman.IsTrue(isolate) || isolate == "strict" || podman.IsTrue(a.File().Value(composefile.Section, composefile.IsolateKey))
}

// privateRun is one run of a container with a private address.
type privateRun struct {
	conmon    int
	namespace netns.Namespace
	addr, to  netip.Addr // zero if the container is on no bridge of the machine
	began     time.Time

	// A run in a slot has the device of that bridge, and its first address there in each family.
	bridge  string
	subnets []netip.Prefix

	// listeners are the ports on which the container has listened. They pass to its next run: until the container
	// listens again, the machine would get its clients.
	listeners []uint16
	looked    time.Time
	lookErr   error
}

const (
	// forwardInterval is the time after which Forwards repeats itself.
	forwardInterval = 2 * time.Second
	// The pause between two looks at the listeners of a container is a quarter of its age, within these limits.
	minLookPause = 250 * time.Millisecond
	maxLookPause = 10 * time.Second
)

func (run privateRun) nextLook() time.Time {
	return run.looked.Add(min(max(run.looked.Sub(run.began)/4, minLookPause), maxLookPause))
}

// Forwards yields the Forwards of all running containers until ctx ends. The caller puts them into the kernel. It
// yields after each change and at least every two seconds, so the caller can repair its rules. Only one loop may run.
func (r plumbing) Forwards(ctx context.Context) iter.Seq[[]podmanhost.Forward] {
	return func(yield func([]podmanhost.Forward) bool) {
		var last []podmanhost.Forward
		var due time.Time
		for ctx.Err() == nil {
			delay := wait.UntilBeat(forwardInterval)
			states, err := r.States(ctx)
			_ = r.lendIdentities(ctx) // the states have the failures
			all, nextLook := r.forwards(ctx, states)
			isNews := !time.Now().Before(due) || !reflect.DeepEqual(all, last)
			if err == nil && isNews {
				last = all
				due = time.Now().Add(delay)
				if !yield(all) {
					return
				}
			}
			if !nextLook.IsZero() {
				delay = min(delay, max(time.Until(nextLook), minLookPause))
			}
			select {
			case <-ctx.Done():
			case <-r.started:
			case <-time.After(delay):
			}
		}
	}
}

// forwards also returns the time of the next look at a young container, or zero. The others wait for forwardInterval.
func (r *Runner) forwards(ctx context.Context, states []unit.State) (all []podmanhost.Forward, nextLook time.Time) {
	for _, s := range states {
		q := r.quadlet(s.Name)
		if q == nil || !s.Private.IsValid() {
			continue
		}
		ports, run := r.privateOf(q)
		if !run.addr.IsValid() { // the next run has just begun
			continue
		}
		f := podmanhost.Forward{Addr: run.addr, To: run.to, TCP: map[uint16]uint16{}, UDP: maps.Clone(ports.UDP)}
		if !ports.IsClosed {
			for _, port := range r.listenersOf(ctx, q, run) {
				f.TCP[port] = port
			}
			_, run = r.privateOf(q)
			isYoung := run.nextLook().Sub(run.looked) < forwardInterval
			if isYoung && (nextLook.IsZero() || run.nextLook().Before(nextLook)) {
				nextLook = run.nextLook()
			}
		}
		maps.Copy(f.TCP, ports.TCP)
		all = append(all, f)
		if former := r.formerOf(q); former.To == f.To && time.Now().Before(former.until) {
			all = append(all, former.Forward)
		}
	}
	return all, nextLook
}

// formerForward is the private address that a run has had as a stand-in. Proxies use it until they have seen the next state.
type formerForward struct {
	podmanhost.Forward
	until time.Time
}

const formerLife = time.Minute

// formerForward is for a stand-in. The caller must hold Runner.mu.
func (q *quadlet) formerForward() formerForward {
	if q.Private == nil {
		return formerForward{}
	}
	return formerForward{podmanhost.Forward{Addr: q.private.addr, To: q.private.to, TCP: q.Private.TCP}, time.Now().Add(formerLife)}
}

func (r *Runner) formerOf(q *quadlet) formerForward {
	r.mu.Lock()
	defer r.mu.Unlock()
	return q.former
}

func (r *Runner) privateOf(q *quadlet) (*privatePorts, privateRun) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return q.Private, q.private
}

// listenersOf returns the ports on which a container accepts connections from outside, or has done so.
func (r *Runner) listenersOf(ctx context.Context, q *quadlet, run privateRun) []uint16 {
	if time.Now().Before(run.nextLook()) {
		return run.listeners
	}
	listeners, err := run.namespace.Listeners(ctx)
	if errors.Is(err, fs.ErrNotExist) || ctx.Err() != nil { // the container has just ended, or the Runner does
		return run.listeners
	}
	ports := slices.Clone(run.listeners)
	if len(ports) > maxListeners {
		ports = nil
	}
	for _, l := range listeners {
		if !l.Addr().IsLoopback() && !slices.Contains(ports, l.Port()) {
			ports = append(ports, l.Port())
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	q.private.listeners = ports
	q.private.looked = time.Now()
	q.private.lookErr = err
	return ports
}

// maxListeners limits the memory of a container that keeps listening on new ports, as an FTP server does.
const maxListeners = 100

// findPrivateRuns gives each container that has started its private address. The caller must not hold r.mu.
func (r *Runner) findPrivateRuns(services map[string]unit.State) {
	if r.cfg.Overlay == nil || r.cfg.Overlay.Subnet == nil {
		return
	}
	r.mu.Lock()
	units := maps.Clone(r.units)
	r.mu.Unlock()
	if len(units) == 0 {
		return
	}
	subnet, err := r.cfg.Overlay.Subnet()
	if err != nil { // the overlay reports it
		return
	}
	for name, q := range units {
		main := services[q.Main]
		ports, run := r.privateOf(q)
		hasOldSubnet := run.addr.IsValid() && !subnet.Contains(run.addr)
		isKnown := run.conmon == main.MainPID && !hasOldSubnet
		isRunning := main.IsActive() && main.MainPID != 0
		if ports == nil || isKnown || !isRunning {
			continue
		}
		next, err := r.newPrivateRun(name, q, main.MainPID, subnet)
		r.mu.Lock()
		q.privateErr = err
		if err == nil {
			next.listeners = q.private.listeners
			q.private = next
			wait.Notify(r.started)
		}
		r.mu.Unlock()
	}
}

func (r *Runner) newPrivateRun(name string, q *quadlet, conmon int, subnet netip.Prefix) (privateRun, error) {
	run := privateRun{conmon: conmon, began: time.Now()}
	var err error
	if run.namespace, err = netns.Below(conmon); err != nil {
		return run, nil // it has no network of its own, or has just ended
	}
	if run.to = run.namespace.Behind(netns.Host); !run.to.IsValid() {
		return run, nil
	}
	if q.Slot.Name != "" {
		if err := run.findBridge(); err != nil {
			return run, err
		}
	} else {
		q.announce(run.namespace)
	}
	if twin.IsStandIn(name) {
		name = q.Slot.place(name)
	}
	r.addresses.Lock()
	defer r.addresses.Unlock()
	run.addr, err = r.addressBook().Reserve(podman.OverlayNetwork, subnet, name)
	return run, errors.Join(err, r.saveOverlayFile()) // it has a new range
}

// announce tells the neighbors of a run about its addresses, which a run in a slot may have had before.
func (q *quadlet) announce(namespace netns.Namespace) {
	for _, addresses := range q.Addresses {
		_ = namespace.Announce(addresses[0]) // else they find it after some seconds
	}
}

// addPrivate completes the state of a unit, given the state of its main service. The caller must hold Runner.mu.
func (q *quadlet) addPrivate(s *unit.State, main unit.State) {
	switch {
	case main.MainPID == 0 || main.IsDown():
	case q.private.conmon == main.MainPID:
		s.Private = q.private.addr
		if q.private.lookErr != nil && s.Warning == "" {
			s.WarningCode = code.UnitNoNames
			s.Warning = "only the ports that its files name can be reached: " + q.private.lookErr.Error()
		}
	case q.privateErr != nil && s.Warning == "":
		s.WarningCode = code.UnitNoNames
		s.Warning = "only its published ports can be reached, because it has no private address: " + q.privateErr.Error()
	}
}

// upgradePrivatePorts completes the record of an earlier release. The caller must hold r.files.
func (r *Runner) upgradePrivatePorts(u unit.Unit, q *quadlet) {
	if ports, _ := r.privateOf(q); ports != nil {
		return
	}
	ports := privatePortsOf(u, unpack(u).Bundle)
	if ports == nil {
		return
	}
	r.mu.Lock()
	q.Private = ports
	r.mu.Unlock()
	_ = r.saveRecord(u.Name, q) // the next Runner repeats this
}
