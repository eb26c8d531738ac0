package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
	"github.com/strakeproject/strake/unit/quadlet"
)

// ErrEmptyStart means that a unit would start on an empty volume, although the cluster has its data, or may have it.
// The text tells how to bring the data. Nothing has changed. The option StartEmpty starts the unit all the same.
var ErrEmptyStart = flagtext.Errorf("to start empty, {set the option StartEmpty|add --start-empty}")

// dataSearch finds the data of the volumes that have no record yet. The engine would put such a volume on any machine.
// So the search asks all machines, before a unit is stored. The first row that applies decides:
//
//	a machine that may get the unit does not answer   refuse, unless the unit can run on only one machine
//	one machine that may get the unit has files       record the volume there
//	several such machines have files                  refuse: the user must choose
//	only other machines have files                    refuse
//	only Docker has a volume of that name             refuse
//	the unit leaves data behind under another name    refuse
//	otherwise                                         the volume is new
//
// Files with a forgotten record do not count: a user has given them up, or a move has left them.
type dataSearch struct {
	client     *api.Client
	cluster    cluster
	id         identity
	guardsData bool // see api.Status
	startEmpty bool

	survey *survey // nil until a volume needs it
}

// foundVolume is data without a record, and the unit that will write it.
type foundVolume struct {
	unit.Volume
	user    string
	machine record.Machine
}

// searchResult is what a dataSearch has decided.
type searchResult struct {
	found    []foundVolume
	warnings []Warning
}

// run examines the changed units among the given ones. It changes nothing, and asks each machine once for each volume.
func (s *dataSearch) run(ctx context.Context, units map[string]Unit, changed []string) (r searchResult, refusals error) {
	after := s.unitsAfter(units)
	var wanted []foundVolume
	for _, name := range changed {
		u := after[name]
		if u.DesiredState == record.Inactive || u.Global() || u.Profile.Unpinned {
			continue
		}
		r.warnings = append(r.warnings, warnAboutLooseState(units[name], u)...)
		for _, v := range u.Profile.Volumes {
			if needsSearch(s.cluster.volumes, name, v) {
				wanted = append(wanted, foundVolume{Volume: v, user: name})
			}
		}
	}
	if wanted == nil {
		return r, nil
	}
	records, err := s.ask(ctx, wanted)
	if err != nil {
		return r, err
	}
	var l *layout.Layout
	var places map[string]placement // by unit; from l
	for _, w := range wanted {
		if l == nil {
			l = layout.New(sortedUnits(after), s.survey.machines, records)
			places = map[string]placement{}
		}
		if _, isKnown := places[w.user]; !isKnown {
			group := append(l.Group(w.user), w.user)
			place := s.placementOf(group, after, l)
			for _, name := range group {
				places[name] = place
			}
		}
		q := question{dataSearch: s, placement: places[w.user], source: units[w.user], user: after[w.user], volume: w.Volume, after: after, records: records}
		if q.isRecorded() {
			continue
		}
		holder, remark, err := q.decide()
		if errors.Is(err, ErrEmptyStart) && s.startEmpty {
			err = nil
		}
		if errors.Is(err, api.ErrUnavailable) {
			refusals = errors.Join(refusals, q.about("").prefix(err))
			continue
		}
		if err != nil {
			refusals = errors.Join(refusals, q.about("").wrap(err))
			continue
		}
		if remark != "" {
			r.warnings = distinct.Append(r.warnings, q.about(remark))
		}
		if holder.ID == "" {
			continue
		}
		if !q.isConfined() { // else the engine records that machine
			r.found = append(r.found, foundVolume{w.Volume, w.user, holder})
		}
		user := record.VolumeUser{Unit: w.user, Source: w.Source}
		records = append(records, record.Volume{Name: w.Name, Machine: holder.ID, Users: []record.VolumeUser{user}})
		l = nil
	}
	return r, refusals
}

// unitsAfter returns the units that the cluster will have, without their machines.
func (s *dataSearch) unitsAfter(units map[string]Unit) map[string]record.Unit {
	after := map[string]record.Unit{}
	for name := range s.cluster.units {
		if !slices.Contains(s.cluster.pruned, name) {
			after[name] = s.cluster.stored(name)
		}
	}
	for name, u := range units {
		after[name], _ = record.Unit{Name: name, DesiredState: u.DesiredState}.WithFile(u.File) // the caller has checked it
	}
	for name, u := range after {
		u.Machine = ""
		u.Profile = s.bound(u.Profile)
		after[name] = u
	}
	return after
}

// bound returns a profile as the cluster sees it.
func (s *dataSearch) bound(p unit.Profile) unit.Profile {
	if s.guardsData {
		return p.WithState()
	}
	return p
}

func sortedUnits(byName map[string]record.Unit) []record.Unit {
	return slices.SortedFunc(maps.Values(byName), func(a, b record.Unit) int { return cmp.Compare(a.Name, b.Name) })
}

// systemFolders are on each machine, and are no data of a unit.
var systemFolders = []string{"/etc", "/home", "/media", "/mnt", "/opt", "/root", "/usr", "/var", "/var/lib", "/var/log", "/var/tmp"}

// needsSearch reports whether a unit writes a volume for which it has no record. Only the machine knows the place of a
// name with a variable.
func needsSearch(records []record.Volume, name string, v unit.Volume) bool {
	if v.ReadOnly || strings.ContainsAny(v.Name, "$%") || slices.Contains(systemFolders, v.Name) {
		return false
	}
	return !slices.ContainsFunc(records, func(r record.Volume) bool { return r.Name == v.Name && !r.Forgotten && r.UsedBy(name) })
}

// ask completes the survey, and returns the present records.
func (s *dataSearch) ask(ctx context.Context, wanted []foundVolume) (_ []record.Volume, err error) {
	if s.survey == nil {
		if s.survey, err = newSurvey(ctx, s.client); err != nil {
			return nil, err
		}
	}
	var places []string
	for _, w := range wanted {
		places = append(places, placeOf(w.Volume))
	}
	if err := s.survey.ask(ctx, s.client, places); err != nil {
		return nil, err
	}
	records, err := readVolumes(ctx, s.client)
	if err != nil {
		return nil, fmt.Errorf("list volumes: %w", err)
	}
	return records, nil
}

// placeOf returns the absolute path of a volume, or its name in Podman.
func placeOf(v unit.Volume) string {
	if v.IsFolder() {
		return path.Join(quadlet.DefaultDataDir, v.Name)
	}
	return v.Name
}

// record writes the records of the volumes that a search has found.
func (r searchResult) record(ctx context.Context, c *api.Client) error {
	for _, v := range r.found {
		if err := c.AdoptVolume(ctx, v.Name, v.machine.ID, record.VolumeUser{Unit: v.user, Source: v.Source}); err != nil {
			const text = "record that %s has the data of %s: %w; if the machines run an older version, add MachineMetadata=hostname=%[1]s to %[4]s"
			return fmt.Errorf(text, v.machine.Name(), v.Name, err, v.user)
		}
	}
	return nil
}

// warnAboutLooseState finds the data that binds a unit only with Pin=first, as under fleetd.
func warnAboutLooseState(source Unit, u record.Unit) []Warning {
	i := slices.IndexFunc(u.Profile.State, func(v unit.Volume) bool { return !v.ReadOnly })
	if i < 0 || u.Options.MachineID != "" || len(u.Profile.Volumes) > 0 {
		return nil
	}
	key, data := "ExecStart", u.Profile.State[i].Source
	if u.Profile.StateDirectories != nil {
		key, data = "StateDirectory", "its StateDirectory="
	}
	return []Warning{source.warn(key, "", "the unit can move without "+data+": set Pin=first in [X-Fleet] to keep it with its data, or Pin=no")}
}

// question is one volume of one unit in a dataSearch.
type question struct {
	*dataSearch
	placement
	source  Unit
	user    record.Unit
	volume  unit.Volume
	after   map[string]record.Unit
	records []record.Volume
}

// placement says where the group of a unit can run.
type placement struct {
	home     string           // ID of the machine that has the other data of the group, or ""
	isChosen bool             // a rule of the group names one machine
	allowed  []record.Machine // the machines that are up, and may get the group
}

func (s *dataSearch) placementOf(group []string, after map[string]record.Unit, l *layout.Layout) placement {
	p := placement{allowed: slices.Clone(s.survey.machines)}
	for _, name := range group {
		rules := after[name].Schedulable()
		p.home = cmp.Or(p.home, l.Home(name).Machine)
		p.isChosen = p.isChosen || rules.MachineID != "" || len(rules.Metadata["hostname"]) == 1
		p.allowed = slices.DeleteFunc(p.allowed, func(m record.Machine) bool { return !allows(rules, m) })
	}
	if p.home != "" {
		p.allowed = slices.DeleteFunc(slices.Clone(s.survey.machines), func(m record.Machine) bool { return m.ID != p.home })
	}
	return p
}

// isConfined reports whether the unit can run on only one machine.
func (q question) isConfined() bool { return q.home != "" || q.isChosen }

// isRecorded reports whether the record of another unit leads the unit to the data.
func (q question) isRecorded() bool {
	return slices.ContainsFunc(q.records, func(r record.Volume) bool {
		return !r.Forgotten && q.volume.Overlaps(r.Name) && (r.Machine == q.home || r.UsedBy(q.user.Name))
	})
}

// about returns a text with the line that names the volume.
func (q question) about(text string) Warning {
	if slices.Contains(q.user.Profile.StateDirectories, q.volume.Name) {
		return q.source.warn("StateDirectory", "", text)
	}
	for _, key := range []string{"Volume", "Mount", "ExecStart"} {
		if w := q.source.warn(key, q.volume.Source, text); w.Line > 0 {
			return w
		}
	}
	return q.source.warn("Image", "", text)
}

// decide applies the table of dataSearch. The holder is the zero value if any machine will do. Beside ErrEmptyStart,
// the results are those for StartEmpty.
func (q question) decide() (holder record.Machine, remark string, refusal error) {
	name := q.volume.Name
	holders, isShared := q.holders()
	candidates := slices.DeleteFunc(slices.Clone(holders), func(m record.Machine) bool { return !hasMachine(q.allowed, m.ID) })
	doubt := q.doubt()
	switch {
	case isShared && len(candidates) == len(q.allowed):
		return holder, "", nil
	case isShared && len(candidates) > 0:
		return candidates[0], "", nil
	case len(candidates) > 1:
		const text = "%s has files on %s: choose one with %s, or set Pin=no if the unit needs none of them"
		return holder, "", fmt.Errorf(text, name, namesOf(candidates), q.choiceOf(candidates[0]))
	case len(candidates) == 1 && doubt != "" && q.guardsData && !q.isConfined():
		const text = "%s has files on %s, but %s: try again later, or choose the machine with %s"
		return holder, "", errkind.Unavailable(fmt.Errorf(text, name, namesOf(candidates), doubt, q.choiceOf(candidates[0])))
	case len(candidates) == 1:
		return candidates[0], "", nil
	case q.isConfined() && len(q.allowed) == 0: // the unit waits for its machine, which may have the files
		return holder, "", nil
	case len(holders) > 0:
		return holder, "", q.refuseOtherMachine(holders)
	}
	if err := cmp.Or(q.checkDocker(), q.checkLeftData()); err != nil {
		return holder, "", err
	}
	switch {
	case doubt == "" || q.waitsForData():
		return holder, "", nil
	case q.isConfined() || !q.guardsData: // under fleetd, a machine may never answer
		return holder, fmt.Sprintf("%s may start empty, and %s", name, doubt), nil
	}
	return holder, "", errkind.Unavailable(fmt.Errorf("%s would start empty, but %s: try again later; %w", name, doubt, ErrEmptyStart))
}

// holders returns the machines that have files without a record. isShared is true if all have them from the network.
func (q question) holders() (all []record.Machine, isShared bool) {
	isShared = true
	for _, m := range q.survey.machines {
		answer := q.survey.answers[m.ID][placeOf(q.volume)]
		hasFiles := answer.Exists && (!answer.IsEmpty || answer.IsShared)
		if layout.HasDockerVolume(q.user) && !path.IsAbs(q.volume.Name) {
			hasFiles = q.isInDocker(m)
		}
		if hasFiles && !q.hasRecord(m.ID) {
			all = append(all, m)
			isShared = isShared && answer.IsShared
		}
	}
	return all, isShared && all != nil
}

// hasRecord reports whether the files of a machine are given up, or belong to a unit that is kept apart from this one.
func (q question) hasRecord(machine string) bool {
	return slices.ContainsFunc(q.records, func(r record.Volume) bool {
		return r.Machine == machine && within(q.volume.Name, r.Name) && (r.Forgotten || isBinding(r))
	})
}

func isBinding(r record.Volume) bool {
	return slices.ContainsFunc(r.Users, func(u record.VolumeUser) bool { return !u.Free })
}

func (q question) isInDocker(m record.Machine) bool {
	return slices.Contains(strings.Split(m.Facts[podmanhost.DockerVolumesFact], ","), q.volume.Name)
}

// doubt names a machine that may have files although it reports none, or returns "".
func (q question) doubt() string {
	for _, m := range q.survey.machines {
		switch err := q.survey.failures[m.ID]; {
		case q.hasRecord(m.ID), errors.Is(err, errors.ErrUnsupported):
		case err != nil:
			return fmt.Sprintf("%s may have the data, and does not answer (%s)", m.Name(), reasonOf(err))
		case q.survey.answers[m.ID][placeOf(q.volume)].IsUnmounted:
			return m.Name() + " may have the data on a disk that is not mounted"
		}
	}
	for _, id := range slices.Sorted(maps.Keys(q.survey.down)) {
		if !q.hasRecord(id) {
			return q.survey.down[id] + " may have the data, and is down"
		}
	}
	return ""
}

// waitsForData reports whether no machine can start the unit before it has the volume, see findFolders.
func (q question) waitsForData() bool {
	mustExist := slices.Concat(q.user.Profile.Paths, q.user.File.Values(composefile.Section, "External"))
	return slices.Contains(mustExist, q.volume.Name) && !slices.ContainsFunc(q.survey.machines, func(m record.Machine) bool {
		return q.survey.answers[m.ID][q.volume.Name].Exists
	})
}

// choiceOf returns the line that sends the unit to a machine.
func (q question) choiceOf(m record.Machine) string {
	key, value := "MachineMetadata", "hostname="+m.Name()
	if m.Facts["hostname"] == "" {
		key, value = "MachineID", m.ID
	}
	if q.user.Profile.Compose.IsSet() {
		return fmt.Sprintf(`"%s: %s" in x-fleet`, key, value)
	}
	return fmt.Sprintf("%s=%s in [X-Fleet]", key, value)
}

func (q question) refuseOtherMachine(holders []record.Machine) error {
	const text = "%s has files on %s, but %s; %w"
	if q.home == "" {
		return fmt.Errorf(text, q.volume.Name, namesOf(holders), "the rules of the unit, or of a tied one, lead elsewhere: change them, or bring the files", ErrEmptyStart)
	}
	home := namesOf(q.allowed)
	advice := "the unit has other data on " + home + ": bring the files there"
	if !q.volume.IsFolder() && !path.IsAbs(q.volume.Name) && !layout.HasDockerVolume(q.user) {
		advice += fmt.Sprintf(", with this command on %s: podman volume export %s | fleetctl volume import --new --machine %s %[2]s", holders[0].Name(), q.volume.Name, home)
	}
	return fmt.Errorf(text, q.volume.Name, namesOf(holders), advice, ErrEmptyStart)
}

func (q question) checkDocker() error {
	owners := slices.DeleteFunc(slices.Clone(q.survey.machines), func(m record.Machine) bool { return !q.isInDocker(m) })
	if len(owners) == 0 || q.volume.IsFolder() || layout.HasDockerVolume(q.user) {
		return nil
	}
	target := owners[0]
	if len(q.allowed) > 0 && !hasMachine(q.allowed, target.ID) {
		target = q.allowed[0]
	}
	const text = "Docker has a volume %s on %s, which Podman does not see: stop its containers, and run there: " +
		`tar -C "$(docker volume inspect -f '{{.Mountpoint}}' %[1]s)" --numeric-owner -c . | fleetctl volume import --new --machine %[3]s %[1]s; %[4]w`
	return fmt.Errorf(text, q.volume.Name, namesOf(owners), target.Name(), ErrEmptyStart) //nolint:staticcheck // Docker is a name
}

// checkLeftData refuses a volume that takes the place of one with data.
func (q question) checkLeftData() error {
	for _, r := range q.records {
		for _, old := range r.Users {
			hasWritten := !old.Free && !old.Left
			if hasWritten && (q.isRenamed(r, old) || q.replaces(r, old)) {
				const text = "%s would start without the data that %s has left on %s in %s: to use it, %s; %w"
				return fmt.Errorf(text, q.shownName(), old.Unit, r.Where(), r.Name, q.wayToUse(r, old), ErrEmptyStart)
			}
		}
	}
	return nil
}

// wayToUse tells how the unit gets the data of a record.
func (q question) wayToUse(r record.Volume, old record.VolumeUser) string {
	isService := q.user.Profile.Compose.IsSet()
	switch {
	case isService && !strings.Contains(r.Name, "/"):
		return fmt.Sprintf(`declare a volume with "name: %s", and mount it at the same path`, r.Name)
	case !isService && q.volume.IsFolder() && strings.HasPrefix(old.Source, "."):
		return fmt.Sprintf("add Data=%s:%s to [X-Fleet]", q.volume.Source, r.Name)
	}
	return "mount that volume again"
}

func (q question) shownName() string {
	if q.volume.IsFolder() {
		return q.volume.Source
	}
	return q.volume.Name
}

// isRenamed reports whether the unit has had another name, from which the same folder has the name of its data.
func (q question) isRenamed(r record.Volume, old record.VolumeUser) bool {
	isNamed := slices.ContainsFunc(q.source.Sources, func(s bundle.Source) bool { return s.File.Value("X-Fleet", "Data") != "" })
	isNew := q.cluster.units[q.user.Name].File == nil && unit.Name(q.user.Name).Instance() == ""
	isSameFolder := q.volume.IsFolder() && old.Source == q.volume.Source && r.Name != q.volume.Name
	if !isNew || isNamed || !isSameFolder {
		return false
	}
	isDestroyed := q.cluster.units[old.Unit].File == nil
	switch {
	case isDestroyed:
		return r.Application == q.id.name && !q.isMounted(r)
	case slices.Contains(q.cluster.former, old.Unit):
		return !q.isMounted(r)
	}
	return r.Application == "" && q.cluster.twin(q.source, []string{old.Unit}) != ""
}

// replaces reports whether the unit drops a volume that it had, or that it had under a former name.
func (q question) replaces(r record.Volume, old record.VolumeUser) bool {
	before := q.cluster.stored(old.Unit)
	hadVolume := slices.ContainsFunc(q.bound(before.Profile).Volumes, func(v unit.Volume) bool { return v.Name == r.Name })
	if !hadVolume || !q.survey.hasAnswers() || q.isMounted(r) { // without answers, a machine may have the new volume
		return false
	}
	isNew := q.cluster.units[q.user.Name].File == nil
	isPredecessor := isNew && slices.Contains(q.cluster.former, old.Unit) && isAlike(before, q.user)
	return old.Unit == q.user.Name || isPredecessor
}

// isAlike reports whether two containers have the same image, and their mounts at the same paths.
func isAlike(a, b record.Unit) bool {
	targets := func(u record.Unit) []string {
		own, _ := quadlet.MountTargets(unit.Unit{Name: u.Name, File: u.File})
		return slices.Sorted(slices.Values(own))
	}
	return firstCommon(imageNames(a), imageNames(b)) != "" && slices.Equal(targets(a), targets(b))
}

// isMounted reports whether a unit that stays in its application mounts a volume.
func (q question) isMounted(r record.Volume) bool {
	for name, u := range q.after {
		if !slices.Contains(q.cluster.former, name) && slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return v.Overlaps(r.Name) }) {
			return true
		}
	}
	return false
}

func hasMachine(machines []record.Machine, id string) bool {
	return slices.ContainsFunc(machines, func(m record.Machine) bool { return m.ID == id })
}

// namesOf returns "m1, m3".
func namesOf(machines []record.Machine) string {
	var names []string
	for _, m := range machines {
		names = append(names, m.Name())
	}
	return strings.Join(names, ", ")
}

// planSearch runs the search of a plan for the first time.
func (p *Plan) planSearch(ctx context.Context, s *dataSearch, changed []record.Unit) error {
	p.search = s
	for _, u := range changed {
		p.searched = append(p.searched, u.Name)
	}
	r, err := s.run(ctx, p.units, p.searched)
	p.Warnings = distinct.Append(p.Warnings, r.warnings...)
	return err
}

// recordFoundData runs the search again, because the images may have added volumes. It records the result.
func (p *Plan) recordFoundData(ctx context.Context, c *api.Client, o WaitOptions) error {
	if p.search == nil {
		return nil
	}
	p.search.client = c
	r, err := p.search.run(ctx, p.units, p.searched)
	if err != nil {
		return errors.Join(err, errors.New("no unit was changed"))
	}
	for _, w := range r.warnings {
		if !slices.Contains(p.Warnings, w) {
			o.report(Event{Warning: &w})
		}
	}
	return r.record(ctx, c)
}

// findData runs the search for a unit that is about to be stored or started, and records the result.
func (u *uploader) findData(ctx context.Context, name string, f localFile) error {
	if unit.Name(name).IsTemplate() || len(unit.ProfileOf(name, f.File).WithState().Volumes) == 0 {
		return nil
	}
	c, err := u.siblings()
	if err != nil {
		return err
	}
	status, err := u.api.Status(ctx)
	if err != nil {
		return fmt.Errorf("read the status: %w", err)
	}
	source := Unit{bundle.Entry{Unit: unit.Unit{Name: name, File: f.File}, Sources: f.sources}, record.Launched}
	s := dataSearch{client: u.api, cluster: c, guardsData: status.GuardsData, startEmpty: u.startEmpty}
	r, err := s.run(ctx, map[string]Unit{name: source}, []string{name})
	u.Warnings = append(u.Warnings, r.warnings...)
	if err != nil {
		return err
	}
	return r.record(ctx, u.api)
}
