package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// lackWait is the time that the engine has to find a machine with what this one lacks.
	lackWait = 3 * time.Second
	// A machine that lacks something looks again after minLook. The delay doubles up to maxLook, and for a
	// standby up to maxStandbyLook. A machine that has it all looks again after calmLook.
	minLook, maxLook, maxStandbyLook, calmLook = time.Second, 30 * time.Second, 10 * time.Minute, time.Hour
	// watchInterval is the time between two comparisons of the stamps, see unit.Containers.
	watchInterval = time.Minute
	// sweepInterval is the time between two removals of images. An image goes at the second one.
	sweepInterval = 10 * time.Minute
)

// supplies gets the images and checks the paths of the units of this machine, and of the units for which it
// is a standby, see stored.Supply. A unit passes these steps before it is loaded:
//
//  1. look gets what the unit needs, and records the images that have no record yet.
//  2. A group that is new here waits until all its units have a result, so that none of them binds it to
//     this machine with its data.
//  3. If the machine lacks something, the engine has lackWait to move the group. Then the unit fails to
//     load, unless the lack is doubtful. The other units go on.
//
// It is owned by the reconciler. Without a Supplier it does nothing.
type supplies struct {
	registry *recordstore.Registry
	supplier unit.Containers // may be nil
	machine  string
	chores   *chores
	alarm    *alarm
	log      *slog.Logger
	began    time.Time
	lanes    [roles]chan struct{} // limit the looks for which no unit waits; capacity 1, or nil

	units   []record.Unit // all units in the scope of the machine
	groups  record.VolumeGroups
	layout  *layout.Layout // of the desired units; nil until needed
	byUnit  map[string]*supply
	settled map[string]bool // the desired units that have been loaded here
	kept    recordstore.ImageCache
	sweepAt time.Time
	watchAt time.Time
	changed *[]*supply // written by the chore of the running watch
}

// role is the reason why a machine needs the supplies of a unit.
type role int

const (
	toLoad role = iota
	isLoaded
	asStandby
	roles
)

// supply is the state of one unit with one file.
type supply struct {
	hash    unit.Hash
	created uint64
	request uint64 // stored.Unit.StartRequest
	role    role

	isLaunched bool // the desired state at the last update
	holdsStart bool // the loaded unit must not start before the next look has ended

	looks     int       // counts the finished looks
	next      time.Time // of the next look
	delay     time.Duration
	found     *found    // result of the last look; nil before the first one
	pending   *found    // written by the chore of the running look
	lookedFor uint64    // the request at the start of that look
	lacking   time.Time // since when the unit to load lacks something
	waits     bool      // the unit must not be loaded yet
	retries   bool      // the next look is the first one, or a user has asked for a start

	distrust distrust
}

// lookBeforeStart begins a new look at once: a prune may have taken the image while the unit was down.
func (p *supply) lookBeforeStart() {
	p.looks++ // a running look may be older than the prune, or wait for its lane
	p.next = time.Time{}
	p.holdsStart = true
}

// lookKey identifies the chore of one look.
type lookKey struct {
	supply *supply
	looks  int
	role   role
}

type found struct {
	images   unit.Images // that the unit must run
	lack     *unit.LackError
	complete bool   // the machine has all images
	failure  string // why the look could not tell
	stamp    string // of the machine after the look

	distrust time.Time // of its options
}

// update advances all units. It returns those with a new result.
func (s *supplies) update(ctx context.Context, machine record.Machine, desired map[string]desiredUnit, actual map[string]unit.State) (changed []string) {
	if s.supplier == nil {
		return nil
	}
	maps.DeleteFunc(s.settled, func(name string, _ bool) bool { return desired[name].Name == "" })
	for name := range actual {
		s.settled[name] = desired[name].Name != ""
	}
	s.watch(ctx)
	before := s.byUnit
	s.byUnit = make(map[string]*supply, len(before))
	for _, u := range s.units {
		d, isDesired := desired[u.Name]
		_, isAsked := u.Stored.Supplies[s.machine]
		if !u.Profile.NeedsSupply() || u.DesiredState == record.Inactive || !isDesired && !isAsked {
			continue
		}
		role := asStandby
		if isDesired && actual[u.Name].Hash == d.Hash {
			role = isLoaded
		} else if isDesired && !d.paused {
			role = toLoad
		}
		p := before[u.Name]
		if p == nil || p.hash != u.Hash || p.created != u.Created || p.role == asStandby && role != asStandby {
			p = &supply{hash: u.Hash, created: u.Created, retries: true}
			if len(u.Profile.Images) > 0 {
				p.distrust = distrust{since: s.began, isOfBoot: before == nil}
			}
		}
		if role == isLoaded && len(u.Profile.Images) > 0 && p.distrust.observe(actual[u.Name], time.Now()) {
			p.next = time.Time{}
		}
		isLaunched := u.DesiredState == record.Launched
		isStartAsked := u.Stored.StartRequest > p.request || isLaunched && !p.isLaunched
		if isStartAsked && role == isLoaded && actual[u.Name].IsDown() {
			p.lookBeforeStart()
		}
		p.isLaunched = isLaunched
		if u.Stored.StartRequest > p.request && p.delay > 0 { // the user may have mended something, so the last result is void
			p.retries = true
			if p.next, p.delay = (time.Time{}), 0; role == toLoad {
				p.found = nil
			}
		}
		if s.byUnit[u.Name], p.role, p.request = p, role, u.Stored.StartRequest; s.advance(ctx, u, p) {
			changed = append(changed, u.Name)
		}
	}
	for _, u := range s.units {
		if p := s.byUnit[u.Name]; p != nil {
			s.report(ctx, u, p, s.isNew(machine, desired, u.Name, p))
		}
	}
	if machine.Facts["podman"] != "" && s.alarm.isPast(s.sweepAt) {
		units := s.units
		if done, _ := s.chores.result(ctx, fmt.Sprint("sweep", s.sweepAt), func(ctx context.Context) error { return s.sweep(ctx, units) }); done {
			s.sweepAt = time.Now().Add(sweepInterval)
			s.alarm.isPast(s.sweepAt)
		}
	}
	return changed
}

// watch makes the next look of a unit due if the machine has gained or lost something that the unit needs. It asks
// neither the registry nor Podman, so it can run each minute.
func (s *supplies) watch(ctx context.Context) {
	if s.supplier == nil || len(s.byUnit) == 0 || !s.alarm.isPast(s.watchAt) {
		return
	}
	key := fmt.Sprint("watch", s.watchAt)
	var checks []func()
	if s.chores.byKey[key] == nil {
		changed := new([]*supply)
		s.changed = changed
		for _, u := range s.units {
			p := s.byUnit[u.Name]
			if p == nil || p.found == nil || p.hash != u.Hash {
				continue
			}
			last := p.found
			coming := volumesOf(s.groups, u.Name)
			checks = append(checks, func() {
				if s.supplier.SupplyStamp(unit.Unit{Name: u.Name, File: u.File}, unit.SupplyOptions{Images: last.images, Coming: coming}) != last.stamp {
					*changed = append(*changed, p)
				}
			})
		}
	}
	done, _ := s.chores.result(ctx, key, func(context.Context) error { // a path may be on a disk that hangs
		for _, check := range checks {
			check()
		}
		return nil
	})
	if !done {
		return
	}
	for _, p := range *s.changed {
		p.next = time.Time{}
	}
	s.watchAt = time.Now().Add(watchInterval)
	s.alarm.isPast(s.watchAt)
}

// advance runs a look if one is due. It reports whether the result differs from the last one.
func (s *supplies) advance(ctx context.Context, u record.Unit, p *supply) bool {
	if !s.alarm.isPast(p.next) {
		return false
	}
	result, lane, o := &found{}, s.lanes[p.role], unit.SupplyOptions{Adopt: p.role == isLoaded, Coming: volumesOf(s.groups, u.Name)}
	o.Routine = p.role != toLoad && p.found != nil && p.found.complete
	o.Retry = p.retries
	startsAtBoot := p.role == toLoad && p.distrust.isOfBoot
	if !startsAtBoot && !p.holdsStart {
		o.Distrust = p.distrust.since
	}
	if p.holdsStart {
		lane = nil
	}
	key := lookKey{p, p.looks, p.role}
	if s.chores.byKey[key] == nil {
		p.pending = result
		p.lookedFor = p.request
	}
	done, err := s.chores.result(ctx, key, func(ctx context.Context) (err error) {
		if lane != nil {
			select {
			case lane <- struct{}{}:
				defer func() { <-lane }()
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		*result, err = s.look(ctx, u, o)
		return err
	})
	if !done {
		return false
	}
	if p.lookedFor != p.request && p.pending.lack != nil { // the user has acted during the look
		p.looks++
		p.retries = true
		return s.advance(ctx, u, p)
	}
	last := p.found
	p.retries = false
	p.holdsStart = false
	if p.looks++; err == nil {
		p.found = p.pending
	} else if ctx.Err() == nil {
		s.log.Warn("images cannot be recorded, retrying", "unit", u.Name, "err", err)
	}
	p.delay = min(max(2*p.delay, minLook), map[bool]time.Duration{true: maxLook, false: maxStandbyLook}[p.role == toLoad])
	if p.next = time.Now().Add(p.delay); err == nil && p.found.complete && p.found.lack == nil {
		p.next = time.Now().Add(p.distrust.end(p.found))
		p.delay = 0
		p.lacking = time.Time{}
	}
	s.alarm.isPast(p.next)
	return err == nil && (last == nil || last.differsFrom(p.found))
}

// differsFrom reports whether the unit must be prepared again. A copied image has another name than a pulled one.
func (f *found) differsFrom(next *found) bool {
	for name, image := range f.images {
		if image.Copied != next.images[name].Copied {
			return true
		}
	}
	return f.String() != next.String() || (f.lack == nil) != (next.lack == nil)
}

// look gets the supplies of a unit. It fails only if the registry does. If another machine records an image
// first, look gets that one.
func (s *supplies) look(ctx context.Context, u record.Unit, o unit.SupplyOptions) (f found, err error) {
	f.distrust = o.Distrust
	o.IsNetworkComing = func(name string) bool {
		units, err := s.registry.Units(ctx)
		return err != nil || slices.ContainsFunc(units, func(other record.Unit) bool { return slices.Contains(other.Profile.MadeNetworks, name) })
	}
	if o.Images, err = s.wantedImages(ctx, u, o.Adopt); err == nil && len(u.Profile.Images) > 0 {
		o.Login, err = s.registry.Login(ctx)
	}
	if _, isInvalid := errors.AsType[*record.InvalidError](err); err != nil && !isInvalid { // a pull may work without the login
		return f, err
	}
	for {
		here, err := s.supplier.Supply(ctx, unit.Unit{Name: u.Name, File: u.File}, o)
		o.Routine = false // a further round is about other images
		o.Retry = false
		if f.lack, _ = errors.AsType[*unit.LackError](err); err != nil && f.lack == nil && ctx.Err() == nil {
			f.failure = err.Error()
			s.log.Warn("images cannot be checked, retrying", "unit", u.Name, "err", err)
		}
		f.complete = err == nil && !slices.ContainsFunc(u.Profile.Images, func(use unit.ImageUse) bool { _, ok := here[use.Name]; return !ok })
		if len(here) > 0 {
			if o.Images, err = s.registry.PinImages(ctx, u, s.machine, here, o.Adopt); err != nil {
				return f, err
			}
		}
		isLate := func(name string) bool {
			return !o.Images[name].IsLocal() && !here[name].IsLocal() && !here[name].Same(o.Images[name])
		}
		if !slices.ContainsFunc(slices.Collect(maps.Keys(here)), isLate) {
			f.images = maps.Collect(maps.All(o.Images))
			maps.Copy(f.images, here)
			f.stamp = s.supplier.SupplyStamp(unit.Unit{Name: u.Name, File: u.File}, unit.SupplyOptions{Images: f.images, Coming: o.Coming})
			return f, ctx.Err()
		}
	}
}

// wantedImages returns the images that a unit must run. A name without one gets the loaded image of that name.
func (s *supplies) wantedImages(ctx context.Context, u record.Unit, isLoaded bool) (unit.Images, error) {
	pins, err := s.registry.Images(ctx, u, s.machine)
	open := slices.DeleteFunc(slices.Clone(u.Profile.Images), func(use unit.ImageUse) bool { _, ok := pins[use.Name]; return ok })
	if err != nil || len(open) == 0 || isLoaded {
		return pins, err
	}
	loaded, err := s.registry.LoadedImages(ctx)
	found := unit.Images{}
	for _, use := range open {
		if i := slices.IndexFunc(loaded, func(l record.LoadedImage) bool { return l.Matches(use.Name) }); i >= 0 {
			found[use.Name] = loaded[i].Image
		}
	}
	if len(found) == 0 {
		return pins, err
	}
	return s.registry.PinImages(ctx, u, s.machine, found, false)
}

// String returns Run.Images.
func (f *found) String() string {
	var names []string
	for _, image := range f.images {
		names = append(names, image.String())
	}
	return strings.TrimSpace(strings.Join(slices.Compact(slices.Sorted(slices.Values(names))), " "))
}

// isNew reports whether the group of a unit to load has not run here yet. It sets p.waits.
func (s *supplies) isNew(machine record.Machine, desired map[string]desiredUnit, name string, p *supply) bool {
	if p.waits = false; p.role != toLoad {
		return false
	}
	group := append(s.groupOf(machine, desired, name), name)
	isNew := !desired[name].Global() && !slices.ContainsFunc(group, func(name string) bool { return s.settled[name] })
	p.waits = p.found == nil || isNew && slices.ContainsFunc(group, s.holdsBack)
	return isNew
}

func (s *supplies) groupOf(machine record.Machine, desired map[string]desiredUnit, name string) []string {
	if s.layout == nil {
		units := slices.DeleteFunc(slices.Clone(s.units), func(u record.Unit) bool { return desired[u.Name].Name == "" })
		s.layout = layout.New(units, []record.Machine{machine}, nil)
	}
	return s.layout.Group(name)
}

// holdsBack reports whether a unit of a new group may still leave.
func (s *supplies) holdsBack(name string) bool {
	p := s.byUnit[name]
	if p == nil || p.role != toLoad || p.found == nil || p.found.lack == nil {
		return p != nil && p.role == toLoad && p.found == nil
	}
	p.lacking = cmp.Or(p.lacking, time.Now())
	return !s.alarm.isPast(p.lacking.Add(lackWait))
}

// awaits reports whether a unit must not be loaded yet. A unit without needs waits for its new group, too.
func (s *supplies) awaits(machine record.Machine, desired map[string]desiredUnit, name string) bool {
	if p := s.byUnit[name]; p != nil || len(s.byUnit) == 0 {
		return p != nil && p.waits
	}
	group := s.groupOf(machine, desired, name)
	return !slices.ContainsFunc(append(group, name), func(name string) bool { return s.settled[name] }) && slices.ContainsFunc(group, s.holdsBack)
}

// report writes the stored.Supply of a unit if it has changed. A machine that goes on with a unit lacks nothing.
func (s *supplies) report(ctx context.Context, u record.Unit, p *supply, isNew bool) {
	if p.found == nil || u.Global() || twin.IsStandIn(u.Name) || p.waits && p.found.lack == nil {
		return
	}
	next, last := stored.Supply{Hash: u.Hash.String()}, u.Stored.Supplies[s.machine]
	if lack := p.found.lack; lack != nil && (p.role == asStandby || p.role == toLoad && (p.waits || !lack.Doubtful)) {
		next.Lacks, next.Stays = lack.Reason, p.role == toLoad && !isNew
	}
	if p.role == asStandby && p.found.failure != "" {
		next.Lacks = "its images cannot be checked: " + p.found.failure
	}
	isAboutImage := p.found.lack == nil || !p.found.lack.Path
	// The errors of a pull differ each time, for example in a port.
	isRepeated := p.looks > 1 && isAboutImage && gist(last.Lacks) == gist(next.Lacks)
	isSameLack := last.Lacks == next.Lacks || isRepeated
	if last.Hash == next.Hash && last.Stays == next.Stays && isSameLack {
		return
	}
	_, _ = s.chores.result(ctx, fmt.Sprint("supply ", u.Name, u.Created, last, next), func(ctx context.Context) error {
		return persist(ctx, func() error { return s.registry.SetSupply(ctx, u.Name, s.machine, next) })
	})
}

// gist returns a reason without its numbers and identifiers.
func gist(reason string) string {
	return strings.Join(slices.DeleteFunc(strings.Fields(reason), func(word string) bool { return strings.ContainsAny(word, "0123456789") }), " ")
}

// imageFacts is the result of the last look for a unit to load.
type imageFacts struct {
	isAwaited bool            // see supplies.awaits
	lack      *unit.LackError // may be nil
}

func (s *supplies) facts(machine record.Machine, desired map[string]desiredUnit, name string) imageFacts {
	f := imageFacts{isAwaited: s.awaits(machine, desired, name)}
	if p := s.byUnit[name]; p != nil && p.found != nil {
		f.lack = p.found.lack
	}
	return f
}

// startFacts is like facts, for a unit that is loaded.
func (s *supplies) startFacts(name string) imageFacts {
	p := s.byUnit[name]
	return imageFacts{isAwaited: p != nil && p.holdsStart}
}

// checkImages lets a unit load only with its images and paths. A lack counts only when the load is due: until
// then, an earlier check may find its cause.
func checkImages(c *candidate) decision {
	switch lack := c.images.lack; {
	case c.images.isAwaited:
		return waitQuietly("the images and paths of its group are not checked yet")
	case !c.isDue, lack == nil, lack.Doubtful:
		return decision{}
	case lack.Path:
		return refuse(code.UnitNoPath, lack.Reason)
	default:
		return refuse(code.UnitNoImage, lack.Reason)
	}
}

// use passes the images of a unit to the Runner, and returns them. The images of the state file count until
// the first look.
func (s *supplies) use(u desiredUnit, saved recordstore.AssignedUnit, containers unit.Containers) (images unit.Images) {
	if saved.Unit.Hash == u.stored {
		images = saved.Images
	}
	if p := s.byUnit[u.Name]; p != nil && p.found != nil {
		images = p.found.images
	}
	if containers != nil && images != nil {
		containers.UseImages(u.Name, images)
	}
	return images
}

// images returns Run.Images.
func (s *supplies) images(name string) string {
	if p := s.byUnit[name]; p != nil && p.found != nil {
		return p.found.String()
	}
	return ""
}

// sweep removes the images that the cluster no longer keeps.
func (s *supplies) sweep(ctx context.Context, units []record.Unit) error {
	kept, err := s.registry.KeptImages(ctx, &s.kept)
	if err == nil {
		needed := recordstore.ImagesOf(kept)
		for _, u := range units { // the record of a file may lack an image that the file itself names
			needed = slices.AppendSeq(needed, maps.Values(u.File.Images()))
		}
		err = s.supplier.KeepImages(ctx, needed)
	}
	if err != nil && ctx.Err() == nil {
		s.log.Warn("unused images cannot be removed", "err", err)
	}
	return err
}
