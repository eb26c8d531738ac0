// Package applications decides the row of each application, for "strake status" and the web page.
package applications

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// View is what a caller has seen of a cluster.
type View struct {
	Overview status.Overview
	Volumes  []record.Volume
	Findings []record.Finding
	// Voters are the voting members of the store. Without them, no application gets SurvivesYes.
	Voters []Voter
	// Silent has the IDs of the machines that do not answer, but may still be registered.
	Silent []string
	// AddressHolders has the IDs of the machines that could hold each floating address.
	AddressHolders map[netip.Addr][]string
}

// Voter is a voting member of the store.
type Voter struct {
	MachineID string
	IsHealthy bool
}

// Judge returns a row for each application. The result is sorted by name, but the row without a name is last.
// It does no I/O, reads no clock, and uses the Layout of the overview.
func (v View) Judge() []record.Application {
	if v.Overview.Layout == nil {
		return nil
	}
	members := map[record.ApplicationName][]record.UnitSummary{}
	owners := map[string]record.ApplicationName{}
	for _, u := range v.Overview.Units {
		members[u.Application] = append(members[u.Application], u)
		owners[u.Name] = u.Application
	}
	volumes := map[record.ApplicationName][]record.Volume{}
	for _, volume := range v.Volumes {
		for _, name := range applicationsOf(volume, owners) {
			volumes[name] = append(volumes[name], volume)
		}
	}
	names := slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(members)), maps.Keys(volumes)))))
	if len(names) > 0 && names[0] == "" {
		names = append(names[1:], "")
	}

	j := newJudge(v)
	var all []record.Application
	for _, name := range names {
		a := record.Application{Name: name, Volumes: volumes[name]}
		for _, u := range members[name] {
			a.Units = append(a.Units, u.Name)
			for _, r := range u.Options.Routes {
				a.Sites = distinct.Append(a.Sites, r.Frontend)
			}
		}
		a.URLs = j.urlsOf(members[name])
		a.Findings = j.findingsOf(a)
		a.Health = j.healthOf(a, members[name])
		if j.isQuietProxy(a) {
			continue
		}
		a.Survival = j.survivalOf(a, members[name])
		a.Backup = j.backupOf(a)
		for _, u := range members[name] {
			a.Backup.OnNetwork = distinct.Append(a.Backup.OnNetwork, u.Profile.NetworkVolumes...)
		}
		all = append(all, a)
	}
	return all
}

// isQuietProxy reports whether a row would have nothing but the proxy of the cluster, without a fault.
func (j *judge) isQuietProxy(a record.Application) bool {
	hasOnlyProxy := a.Name == "" && len(a.Volumes) == 0 && slices.Equal(a.Units, []string{j.proxy.Name})
	isWell := a.Health.State == record.HealthYes || a.Health.State == record.HealthUpdating
	return hasOnlyProxy && isWell
}

// applicationsOf returns the applications that write a volume, or else the one that has written it.
func applicationsOf(v record.Volume, owners map[string]record.ApplicationName) (names []record.ApplicationName) {
	if v.Forgotten {
		return nil
	}
	for _, user := range v.Users {
		if name, exists := owners[user.Unit]; exists && !user.Left {
			names = distinct.Append(names, name)
		}
	}
	if names == nil {
		return []record.ApplicationName{v.Application}
	}
	return names
}

// judge has what the rows of all applications share.
type judge struct {
	View
	layout *layout.Layout
	proxy  record.UnitSummary // serves the sites with a Host; zero if there is none
	// working has the IDs of the machines in reach on which a unit, or an instance of a template, works.
	working map[string][]string
	losses  map[string]*loss // by machine ID; filled on demand
}

func newJudge(v View) *judge {
	j := &judge{View: v, layout: v.Overview.Layout, working: map[string][]string{}, losses: map[string]*loss{}}
	for _, u := range v.Overview.Units {
		if layout.IsProxy(u.Unit) {
			j.proxy = u
		}
		for _, verdict := range u.Verdicts {
			if verdict.Kind == record.Working && !slices.Contains(v.Silent, verdict.Machine) {
				j.working[familyOf(u)] = distinct.Append(j.working[familyOf(u)], verdict.Machine)
			}
		}
	}
	return j
}

// familyOf returns the name that the instances of a template share, or the replicas of a Compose service.
func familyOf(u record.UnitSummary) string {
	name := unit.Name(u.Name)
	if u.Profile.Compose.IsSet() { // the first replica has no "@"
		return name.Prefix() + name.Suffix()
	}
	return cmp.Or(name.Template(), u.Name)
}

func isStopped(u record.UnitSummary) bool {
	return u.Verdict.OK && u.Verdict.Kind == record.Stopped
}

func hasHost(f unit.Frontend) bool { return f.Host != "" }

// urlsOf returns the names for HTTPS first. Without any frontend, it returns the published ports.
func (j *judge) urlsOf(units []record.UnitSummary) []string {
	var names, ports, published []string
	for _, u := range units {
		if u.Name == j.proxy.Name { // its ports are no site
			continue
		}
		for _, r := range u.Options.Routes {
			switch {
			case r.Redirect != "":
			case r.Host != "":
				names = distinct.Append(names, r.Frontend.String())
			default:
				ports = distinct.Append(ports, urlOf(r.Addr, r.Port))
			}
		}
		for _, p := range u.Profile.Ports {
			addr := p.Published.Addr()
			if addr.IsUnspecified() {
				addr = j.machine(u.Machine).PublicIP
			}
			isKept := sockets.IsPublic(addr) && slices.Contains(u.Options.PrivatePorts, p)
			isReachable := !p.IsPrivate() && !isKept && !p.Port.UDP && p.Published.Port() != 0
			hasAddress := addr.IsValid() || u.Global()
			if isReachable && hasAddress {
				published = distinct.Append(published, urlOf(addr, p.Published.Port()))
			}
		}
	}
	if len(names)+len(ports) == 0 {
		return published
	}
	return append(names, ports...)
}

// urlOf has a scheme only if the port tells it. The zero address stands for all machines.
func urlOf(addr netip.Addr, port uint16) string {
	text := unit.Frontend{Addr: addr, Port: port}.String()
	switch {
	case addr.IsValid() && port == 80:
		return "http://" + strings.TrimSuffix(text, ":80")
	case addr.IsValid() && port == 443:
		return "https://" + strings.TrimSuffix(text, ":443")
	}
	return text
}

// machine returns a registered machine, or the zero value.
func (j *judge) machine(id string) record.Machine {
	i, found := slices.BinarySearchFunc(j.Overview.Machines, id, func(m record.Machine, id string) int { return strings.Compare(m.ID, id) })
	if !found {
		return record.Machine{}
	}
	return j.Overview.Machines[i]
}

// entrancesOf returns the frontends that the clients of an application pass.
func (j *judge) entrancesOf(a record.Application) []unit.Frontend {
	all := slices.Clone(a.Sites)
	if slices.ContainsFunc(a.Sites, hasHost) {
		for _, r := range j.proxy.Options.Routes {
			all = distinct.Append(all, r.Frontend)
		}
	}
	return all
}

func isAboutSite(f record.Finding, sites []unit.Frontend) bool {
	return slices.ContainsFunc(sites, func(site unit.Frontend) bool {
		isAboutName := site.Host != "" && f.Subject == unit.Frontend{Host: site.Host}.String() && code.Of(f.Code).IsAboutCertificate
		return isAboutName || f.Subject == site.String() || slices.Contains(f.Frontends, site)
	})
}

// hampersProxy reports whether a machine may fail the clients of each name. Such a finding stands in for those of the sites.
func hampersProxy(f record.Finding) bool {
	isFirewall := f.Code == code.PartFailed && f.Subject == "firewall"
	return isFirewall || code.Of(f.Code).HampersProxy
}

func (j *judge) findingsOf(a record.Application) (all []record.Finding) {
	subjects := map[string]bool{}
	for _, name := range a.Units {
		subjects[name] = true
	}
	for _, v := range a.Volumes {
		subjects[v.Name] = true
		g := j.layout.Groups.Of(v.Name, v.Machine)
		for _, other := range g.Volumes {
			subjects[other.Name] = true
		}
		for _, kept := range g.Kept {
			subjects[kept.Name] = true
		}
	}
	entrances := j.entrancesOf(a)
	for _, f := range j.Findings {
		first, second, _ := strings.Cut(f.Subject, " ") // a tie has two units
		isOwn := subjects[f.Subject] || slices.Contains(a.Units, first) || slices.Contains(a.Units, second)
		switch {
		case code.Of(f.Code).IsAboutApplication:
			if f.Subject == string(a.Name) {
				all = append(all, f)
			}
		case isAboutSite(f, entrances), hampersProxy(f) && slices.ContainsFunc(a.Sites, hasHost):
			all = append(all, f)
		case f.Subject == f.Machine: // a machine may have the name of a volume
		case isOwn:
			all = append(all, f)
		}
	}
	return all
}

func (j *judge) healthOf(a record.Application, units []record.UnitSummary) record.Health {
	h := record.Health{State: record.HealthStopped}
	if !slices.ContainsFunc(units, func(u record.UnitSummary) bool { return !isStopped(u) }) {
		return h
	}
	for _, u := range units {
		isChanging := slices.ContainsFunc(a.Findings, func(f record.Finding) bool { return f.Code == code.UnitChanging && f.Subject == u.Name })
		worsen(&h, j.healthOfUnit(u, isChanging))
	}
	if slices.ContainsFunc(a.Sites, hasHost) && j.proxy.Name != "" && j.working[j.proxy.Name] == nil {
		worsen(&h, record.Health{State: record.HealthNo, Subject: j.proxy.Name, Verdict: j.proxy.Verdict.Kind})
	}
	// The lack of a backend follows from a unit, so the unit decides what it means.
	isExplained := h.State == record.HealthStarting || h.State == record.HealthUpdating || h.State == record.HealthUnknown
	entrances := j.entrancesOf(a)
	for _, f := range a.Findings {
		isSite := isAboutSite(f, entrances)
		switch {
		case f.Code == code.ReleaseRunning, f.Code == code.ReleaseStuck:
			worsen(&h, record.Health{State: record.HealthUpdating, Subject: fmt.Sprint("release ", j.Overview.ReleaseOf(a.Name).Number)})
		case !f.Problem:
		case f.Code == code.ServiceNoBackend && isExplained:
		case hampersProxy(f):
			worsen(&h, record.Health{State: record.HealthPartly, Subject: f.Machine, Code: f.Code})
		case isSite && f.Machine == "" && !code.Of(f.Code).IsAboutCertificate:
			worsen(&h, record.Health{State: record.HealthNo, Subject: f.Subject, Code: f.Code})
		case isSite:
			worsen(&h, record.Health{State: record.HealthPartly, Subject: f.Subject, Code: f.Code})
		case slices.ContainsFunc(units, func(u record.UnitSummary) bool { return u.Name == f.Subject && u.Verdict.OK }):
			worsen(&h, record.Health{State: record.HealthPartly, Subject: f.Subject, Code: f.Code})
		}
	}
	return h
}

// worsen sets h to the other health if that is worse.
func worsen(h *record.Health, other record.Health) {
	order := []record.HealthState{record.HealthStopped, record.HealthYes, record.HealthUpdating, record.HealthStarting, record.HealthPartly, record.HealthUnknown, record.HealthNo}
	if slices.Index(order, other.State) > slices.Index(order, h.State) {
		*h = other
	}
}

func (j *judge) healthOfUnit(u record.UnitSummary, isChanging bool) record.Health {
	h := record.Health{Subject: u.Name, Verdict: u.Verdict.Kind}
	hasSubstitute := j.working[familyOf(u)] != nil
	switch {
	case isStopped(u) && !hasSubstitute && j.isNeeded(u):
		h.State = record.HealthPartly
	case isChanging, u.Verdict.OK && u.RollingOut():
		return record.Health{State: record.HealthUpdating, Subject: u.Name}
	case u.Verdict.OK:
		return record.Health{State: record.HealthYes}
	case u.Verdict.Kind == record.Starting:
		h.State = record.HealthStarting
	case hasSubstitute || u.Profile.Job:
		h.State = record.HealthPartly
	case u.Verdict.Kind == record.Unknown:
		h.State = record.HealthUnknown
	default:
		h.State = record.HealthNo
	}
	return h
}

// isNeeded reports whether a unit has a site, or a Compose service that is not stopped depends on it.
func (j *judge) isNeeded(u record.UnitSummary) bool {
	isDependency := func(d unit.Dependency) bool { return d.Unit == u.Name }
	return u.Options.Routes != nil || slices.ContainsFunc(j.Overview.Units, func(other record.UnitSummary) bool {
		return !isStopped(other) && slices.ContainsFunc(other.Profile.Compose.DependsOn, isDependency)
	})
}

func (j *judge) backupOf(a record.Application) record.BackupAge {
	b := record.BackupAge{IsCurrent: true, IsOff: !j.layout.Repository.IsOn()}
	for _, v := range a.Volumes {
		isBinding := slices.ContainsFunc(v.Users, func(u record.VolumeUser) bool { return !u.Free })
		if !isBinding { // a global unit or Pin=no does without it
			continue
		}
		b.Volumes++
		g := j.layout.BackupsOf(v)
		b.IsFailing = b.IsFailing || g.Backup.Error+g.Backup.TestError+g.Backup.Unreadable != ""
		if g.Backup.Time.IsZero() {
			b.Unsaved = append(b.Unsaved, v.Name)
			continue
		}
		seesWrites := g.ID != "" && g.TakesSnapshots() && j.isInReach(g.Machine)
		b.IsCurrent = b.IsCurrent && seesWrites && g.Backup.Lacks.IsZero()
		if b.Time.IsZero() || g.Backup.Time.Before(b.Time) {
			b.Time = g.Backup.Time
		}
	}
	b.IsCurrent = b.IsCurrent && !b.IsOff && !b.Time.IsZero()
	b.IsFailing = b.IsFailing || slices.ContainsFunc(a.Findings, func(f record.Finding) bool { return f.Code == code.BackupOld })
	return b
}

func (j *judge) isInReach(machine string) bool {
	return j.machine(machine).ID != "" && !slices.Contains(j.Silent, machine)
}
