// Package standin has the rules for the new version of a site's only instance, while it runs beside the old one on the
// same machine. It does no I/O.
//
//	the unit      old file ──────────────────┤ withdrawn, drains, stops ├──── new file ───▶
//	its stand-in        ├─ new file, on trial ─┤ gets the requests ─────┘ the same run
//
// A stand-in is the second run of a move whose target is its source, see stored.SecondRun. It is no unit of the store: each
// reader derives it with [Of]. When the old run has ended, the unit takes over the running container of the stand-in.
package standin

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Of returns the stand-in of a unit from a cache. Its Hash is that of the new file, from which its File is derived.
func Of(u record.Unit) (_ record.Unit, exists bool) {
	g := u.Stored.SecondRun
	if g == nil || g.Beside == nil || g.Machine != u.Machine || u.DesiredState != record.Launched {
		return record.Unit{}, false
	}
	s := record.Unit{
		Name:         twin.StandIn(u.Name),
		File:         g.Beside.File,
		Hash:         g.Beside.Hash,
		Options:      g.Beside.Options,
		Profile:      g.Beside.Profile,
		DesiredState: record.Launched,
		Machine:      u.Machine,
		Created:      u.Created,
		Move:         u.Move,
		Application:  u.Application,
		Stored:       stored.Unit{Derive: u.Stored.Derive, Provenance: g.Beside.Provenance},
	}
	if m := u.LastMove(record.MoveRollout); m.Hash == s.Hash.String() && m.From == u.Machine && m.To == m.From {
		s.Moved = []record.Move{m}
	}
	return s, true
}

// Derive returns the part of a stand-in that follows from the new file of its unit, or nil if the file has none.
func Derive(u record.Unit, f *unit.File) *stored.StandIn {
	next, errNext := u.WithFile(f)
	s, err := derive(next)
	if errNext != nil || err != nil {
		return nil
	}
	return &stored.StandIn{Hash: next.Hash, File: s.File, Options: s.Options, Profile: s.Profile, Provenance: s.Stored.Provenance}
}

// With returns some units and their stand-ins.
func With(units []record.Unit) []record.Unit {
	all := slices.Clip(units)
	for _, u := range units {
		if s, exists := Of(u); exists {
			all = append(all, s)
		}
	}
	return all
}

// derive returns the stand-in for a unit with its new file.
func derive(next record.Unit) (record.Unit, error) {
	name := twin.StandIn(next.Name)
	settings := []unit.Option{
		{Section: "Container", Name: "ContainerName", Value: twin.StandInContainer(containerOf(next))},
		{Section: "X-Fleet", Name: "Heal", Value: "no"},
	}
	for _, r := range next.Options.Routes {
		settings = append(settings, routeOption(r, PortInContainer(next, r)))
	}
	f, err := twin.File(unit.Unit{Name: next.Name, File: next.File}, unit.Name(name).Stem(), twin.WithoutRoutes, settings)
	if err = cmp.Or(err, unit.CheckNewName(name)); err != nil {
		return record.Unit{}, err
	}
	return record.Unit{Name: name, Stored: stored.Unit{Derive: next.Stored.Derive, Provenance: next.Stored.Provenance}}.WithFile(f)
}

// HasPassed reports whether a stand-in has passed its trial, and so may get requests.
func HasPassed(s record.Unit) bool {
	return s.LastMove(record.MoveRollout).Phase == record.MoveComplete
}

func containerOf(u record.Unit) string {
	for _, name := range u.Profile.Names {
		if container, ok := strings.CutPrefix(name, "container:"); ok {
			return container
		}
	}
	return ""
}

// PortInContainer returns the port on which a container listens for a route.
func PortInContainer(u record.Unit, r unit.Route) uint16 {
	for _, p := range u.Profile.Ports {
		if p.Published.IsValid() && p.OnMachine() == (unit.Port{Number: r.Target}) {
			return p.Port.Number
		}
	}
	return r.Target
}

func routeOption(r unit.Route, target uint16) unit.Option {
	o := unit.Option{Section: "X-Fleet", Name: "Host"}
	switch {
	case r.Redirect != "":
		o.Value = r.Host + "->" + r.Redirect
	case r.Host != "":
		o.Value = fmt.Sprint(r.Host, r.Path, ":", target)
	case r.Addr.IsValid():
		o.Name = "Expose"
		o.Value = fmt.Sprint(netip.AddrPortFrom(r.Addr, r.Port), ":", target)
	default:
		o.Name = "Expose"
		o.Value = fmt.Sprint(r.Port, ":", target)
	}
	return o
}

var (
	nameSpecifier = regexp.MustCompile(`%[iInN]`)
	identityFlag  = regexp.MustCompile(`(?m)^PodmanArgs=(.*[\s"'])?(-p|--publish|--name|--ip6?|--mac-address|--network-alias|--net|--network)[\s=]`)
	variablePort  = regexp.MustCompile(`(?m)^PublishPort=.*(\$|/sctp)`)
	fixedAddress  = regexp.MustCompile(`(?m)^(IP6?=.|Network=.*[:,](ip6?|mac)=)`)
)

// Check returns why the new file of a unit cannot run beside the old one on one machine. The error completes a sentence.
// Whether both may write their volumes is not its question.
func Check(old, next record.Unit) error {
	isAsked := next.Options.UpdateOrder == unit.StartFirst
	text := textOf(next.File)
	switch {
	case unit.Name(next.Name).Suffix() != ".container", next.Global():
		return errors.New("only a single container can run twice on one machine")
	case !isAsked && !slices.ContainsFunc(next.Options.Routes, func(r unit.Route) bool { return r.Host != "" }):
		return errors.New("it has no Host=")
	case !isAsked && hasFixedName(next):
		return fmt.Errorf("its container has the fixed name %s", containerOf(next))
	case !isAsked && fixedAddress.MatchString(text):
		return errors.New("its container has a fixed address")
	case identityFlag.MatchString(text):
		return errors.New("a flag of Podman gives it a name, an address or a port")
	case nameSpecifier.MatchString(strings.ReplaceAll(text, "%%", "")):
		return errors.New("its file uses the name of the unit")
	case !slices.Equal(written(old), written(next)), old.Options.AutoPool != next.Options.AutoPool, old.Options.Copies != next.Options.Copies:
		return errors.New("its volumes change")
	case slices.ContainsFunc(next.Profile.Ports, isUnmovable), variablePort.MatchString(text):
		return errors.New("it publishes a port of UDP, or one without a fixed number")
	case !maps.Equal(networksOf(old), networksOf(next)):
		return errors.New("its networks change")
	}
	s, err := derive(next)
	isPublic := func(r unit.Route) bool { return !r.Private }
	sharesName := func(name string) bool { return slices.Contains(next.Profile.Names, name) }
	switch {
	case err != nil, s.Options.Ports != nil, slices.ContainsFunc(s.Options.Routes, isPublic):
		return errors.New("it needs a port of its machine")
	case slices.ContainsFunc(s.Profile.Names, sharesName), !slices.Equal(s.Profile.Volumes, next.Profile.Volumes):
		return errors.New("its service or its data has a fixed name")
	case !reachesContainer(s):
		return errors.New("its HealthCheck= would ask the old version")
	}
	return nil
}

// isUnmovable reports whether a published port cannot pass to a container that runs.
func isUnmovable(p unit.ContainerPort) bool {
	return p.Published.IsValid() && (p.Port.UDP || p.Published.Port() == 0)
}

// textOf returns the settings of a container with those of its drop-ins.
func textOf(f *unit.File) string {
	main, files := f.SplitFiles()
	text := main.String()
	for name, content := range files {
		if strings.HasSuffix(name, ".conf") && strings.Contains(name, ".d/") {
			text += "\n" + content
		}
	}
	return text
}

func hasFixedName(u record.Unit) bool {
	stem := unit.Name(u.Name).Stem()
	return containerOf(u) != "systemd-"+stem && containerOf(u) != stem+"-1"
}

func written(u record.Unit) []unit.Volume {
	return slices.DeleteFunc(slices.Clone(u.Profile.Volumes), func(v unit.Volume) bool { return v.ReadOnly })
}

// networksOf returns the bundled definitions. Podman changes no network that a container uses.
func networksOf(u record.Unit) map[string]string {
	_, files := u.File.SplitFiles()
	files = maps.Clone(files)
	maps.DeleteFunc(files, func(name, _ string) bool { return !strings.HasSuffix(name, ".network") })
	return files
}

// reachesContainer reports whether the agent sends the HealthCheck= of a stand-in to its private address.
func reachesContainer(s record.Unit) bool {
	if s.Options.HealthCheck == "" {
		return true
	}
	check, err := url.Parse(s.Options.HealthCheck)
	if err != nil || !slices.Contains([]string{"localhost", "127.0.0.1"}, check.Hostname()) {
		return false
	}
	port := cmp.Or(check.Port(), map[string]string{"http": "80", "https": "443"}[check.Scheme])
	return slices.ContainsFunc(s.Options.Routes, func(r unit.Route) bool { return fmt.Sprint(r.Target) == port })
}
