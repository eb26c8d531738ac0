package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/data/datamark"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// ErrNoCommonVolume means that no volume of an application has a counterpart in the source. A retry does not help.
var ErrNoCommonVolume = errors.New("no volume in common")

// DataSource selects the data for [NewRestorePlan]. Without At and Kept, that is the present data.
type DataSource struct {
	Application string
	// At selects the last backup up to a time. Kept names kept data, or a point from before an update.
	At   time.Time
	Kept string
}

// RestorePlan replaces the data of an application with that of another one, as for staging beside production. The
// source is only read. The replaced data becomes kept data, or stays beside a volume that is outside the pool.
type RestorePlan struct {
	Application, From record.ApplicationName
	Volumes           []ReplacedVolume
	// Unpaired are the volumes of the application that keep their files, and Unused those of the source that nothing gets.
	Unpaired, Unused []record.Volume
	// Sites show the other data afterwards. Units restart, and Jobs run again.
	Sites       []unit.Frontend
	Units, Jobs []string
	// Secrets and Passwords differ from those of the source, so the data may not accept them. Passwords has the names of
	// variables of the units that write the volumes. The plan copies neither.
	Secrets, Passwords []string
	// IsReversed is true if the source has got its own data from the application. The two names may be mixed up.
	IsReversed bool
	// Surplus is kept data from earlier plans that Apply deletes. The oldest and the two newest stay.
	Surplus []record.KeptData
	// Sizes has the sizes of the volumes of both sides, as far as they are known.
	Sizes record.Sizes

	requests []record.Recovery
}

// ReplacedVolume is a volume that gets the files of another.
type ReplacedVolume struct {
	Volume, From record.Volume
	// IsPooled is false if the former files stay beside the volume, in place of kept data.
	IsPooled bool
}

// NewRestorePlan pairs the volumes whose names differ only in the name of their application. It changes nothing.
// The error may match [ErrNoApplication] or [ErrNoCommonVolume].
func NewRestorePlan(ctx context.Context, client *api.Client, application string, source DataSource) (*RestorePlan, error) {
	p := &RestorePlan{Application: record.ApplicationName(application), From: record.ApplicationName(source.Application)}
	c, err := readForPlan(ctx, client)
	if err != nil {
		return nil, err
	}
	groups, err := client.VolumeGroups(ctx)
	if err != nil {
		return nil, err
	}
	if err := p.pair(c, groups, source); err != nil {
		return nil, err
	}
	p.makeRequests(groups, source)
	var units []record.Unit
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		units = append(units, c.units[name])
	}
	for _, q := range p.requests {
		q.DryRun = true
		m, err := client.RecoverVolume(ctx, q, nil)
		if err != nil {
			return nil, err
		}
		p.addMove(c, m, datamark.NewUnits(units).JobsOn(m))
		p.Surplus = append(p.Surplus, surplusOf(groups.WithID(m.Group.ID))...)
	}
	var places []record.DataPlace
	for _, v := range p.Volumes {
		places = append(places, v.Volume.Files(), v.From.Files())
		p.Passwords = distinct.Append(p.Passwords, c.otherPasswords(v)...)
		isFromHere := func(k record.KeptData) bool { return k.ReplacedBy == p.Application }
		p.IsReversed = p.IsReversed || slices.ContainsFunc(groups.For(v.From).Kept, isFromHere)
	}
	for _, name := range c.applications()[p.Application] {
		for _, route := range c.units[name].Options.Routes {
			p.Sites = distinct.Append(p.Sites, route.Frontend)
		}
	}
	p.Sizes, _ = client.Sizes(ctx, places) // the plan is whole without them
	return p, ctx.Err()
}

// wholeVolumes returns the records of an application that bind units, and lie inside no other one.
func (c cluster) wholeVolumes(application record.ApplicationName) []record.Volume {
	own := slices.DeleteFunc(slices.Clone(c.volumes), func(v record.Volume) bool { return v.Application != application || v.Forgotten || !v.Binds() })
	return slices.DeleteFunc(slices.Clone(own), func(v record.Volume) bool {
		return slices.ContainsFunc(own, func(o record.Volume) bool { return o.Machine == v.Machine && strings.HasPrefix(v.Name, o.Name+"/") })
	})
}

func (p *RestorePlan) pair(c cluster, groups record.VolumeGroups, source DataSource) error {
	for _, name := range []record.ApplicationName{p.Application, p.From} {
		exists := c.applications()[name] != nil || len(c.wholeVolumes(name)) > 0
		if name == "" || !exists {
			return c.unknownApplication(name)
		}
	}
	kept, _, err := groups.Kept(source.Kept)
	switch {
	case p.Application == p.From:
		return errors.New("the source is the application itself. For its own backups, see: fleetctl volume restore --help")
	case source.Kept != "" && !source.At.IsZero():
		return errors.New("choose either a time or kept data")
	case source.Kept != "" && err != nil:
		return err
	}
	p.Unused = c.wholeVolumes(p.From)
	for _, v := range c.wholeVolumes(p.Application) {
		isOther := func(from record.Volume) bool {
			isMissing := source.Kept != "" && !slices.Contains(kept.Volumes, from.Name)
			return isMissing || !layout.AreCounterparts(v.Name, p.Application, from.Name, p.From)
		}
		switch found := slices.DeleteFunc(c.wholeVolumes(p.From), isOther); len(found) {
		case 0:
			p.Unpaired = append(p.Unpaired, v)
		case 1:
			p.Volumes = append(p.Volumes, ReplacedVolume{v, found[0], groups.For(v).ID != ""})
			p.Unused = slices.DeleteFunc(p.Unused, func(from record.Volume) bool { return !isOther(from) })
		default:
			const text = "volume %s could get the files of %s on %s, or of %s on %s: use fleetctl volume export and import"
			return fmt.Errorf(text, v.Name, found[0].Name, found[0].Where(), found[1].Name, found[1].Where())
		}
	}
	if p.Volumes == nil {
		return fmt.Errorf("%s and %s have %w, such as %[1]s_data and %[2]s_data, see: fleetctl volume list", p.Application, p.From, ErrNoCommonVolume)
	}
	return nil
}

// makeRequests makes one restore for each group, and one for the volumes outside the pool of each machine.
func (p *RestorePlan) makeRequests(groups record.VolumeGroups, source DataSource) {
	for _, v := range p.Volumes {
		i := slices.IndexFunc(p.requests, func(q record.Recovery) bool {
			return q.From == v.Volume.Machine && groups.Of(q.Volume, q.From).ID == groups.For(v.Volume).ID
		})
		if i < 0 {
			i = len(p.requests)
			q := record.Recovery{Cause: record.MoveRestore, Volume: v.Volume.Name, From: v.Volume.Machine}
			q.RestoreOptions = record.RestoreOptions{At: source.At, Kept: source.Kept, Source: &record.RestoreSource{Application: p.From}}
			p.requests = append(p.requests, q)
		}
		s := p.requests[i].Source
		s.Pairs = append(s.Pairs, record.VolumePair{Volume: v.Volume.Name, From: v.From.Name, Machine: v.From.Machine})
	}
}

func (p *RestorePlan) addMove(c cluster, m record.Move, jobs []string) {
	for _, name := range slices.Concat(m.Units, jobs) {
		switch {
		case c.units[name].DesiredState != record.Launched:
		case slices.Contains(jobs, name):
			p.Jobs = distinct.Append(p.Jobs, name)
		default:
			p.Units = distinct.Append(p.Units, name)
		}
	}
	for _, risk := range m.Risks {
		p.Secrets = distinct.Append(p.Secrets, risk.Secrets...)
	}
}

// surplusOf makes room for one more. The oldest is the application's own data, which a mix-up must never cost.
func surplusOf(g record.VolumeGroup) []record.KeptData {
	all := slices.DeleteFunc(slices.Clone(g.Kept), func(k record.KeptData) bool { return k.ReplacedBy == "" })
	if len(all) < 3 {
		return nil
	}
	return all[1 : len(all)-1]
}

var passwordVariable = lazy.Regexp(`(\w*PASSWORD\w*)=([^\s"]*)`)

// otherPasswords returns the names of the passwords that differ between the writers of two volumes.
func (c cluster) otherPasswords(v ReplacedVolume) (names []string) {
	passwordsOf := func(v record.Volume) map[string]string {
		all := map[string]string{}
		for _, user := range v.Users {
			for _, line := range c.units[user.Unit].File.Values("Container", "Environment") {
				for _, match := range passwordVariable().FindAllStringSubmatch(line, -1) {
					all[match[1]] = match[2]
				}
			}
		}
		return all
	}
	own := passwordsOf(v.Volume)
	other := passwordsOf(v.From)
	for _, name := range slices.Sorted(maps.Keys(own)) {
		if value, isSet := other[name]; isSet && value != own[name] {
			names = append(names, name)
		}
	}
	return names
}

// Apply restores one group after the other, and waits until the units work. It returns the time of the oldest data.
// The units run while the data is read. It is safe to interrupt: the cluster ends the group that it has begun, and a new
// plan replaces all again. The errors are those of [api.Client.RecoverVolume] and of [Wait]. Report may be nil.
func (p *RestorePlan) Apply(ctx context.Context, client *api.Client, report func(step string)) (oldest time.Time, failed error) {
	for _, q := range p.requests {
		m, err := client.RecoverVolume(ctx, q, report)
		failed = errors.Join(failed, err)
		mayNeedNextGroup := m.Group.Snapshot != "" && ctx.Err() == nil // it has its data, so a unit may have failed
		if err != nil && !mayNeedNextGroup {
			return oldest, failed
		}
		if oldest.IsZero() || m.Group.Time.Before(oldest) {
			oldest = cmp.Or(m.Group.Time, oldest)
		}
	}
	if failed != nil {
		return oldest, failed
	}
	for _, k := range p.Surplus {
		if err := client.ForgetKept(ctx, k.Name); err != nil {
			return oldest, fmt.Errorf("delete the kept data %s: %w", k.Name, err)
		}
	}
	return oldest, startAgain(ctx, client, slices.Concat(p.Units, p.Jobs))
}
