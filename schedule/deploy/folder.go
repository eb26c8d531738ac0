package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Docker creates a missing absolute path, and refuses a missing external volume. In a cluster, "missing" means that
// no record names it, and that no machine has it. So a plan asks all machines:
//
//	                                   a path that a service writes   one that is only read   an external volume
//	a record names it                  the service goes there         the same                the same
//	a machine has it                   the service goes there         the same                the same
//	an unmounted disk may have it      a warning; the service waits   the same                the same
//	a silent machine may have it       an error if the path is new    a warning; it waits     the same
//	it is missing                      it is created once             a warning; it waits     an error
//
// A path that is only read gets no epoch, so nothing could tell an empty folder from a missing disk later.

// wantedVolume is a path or an external volume of a service that has no record.
type wantedVolume struct {
	unit.Volume
	service   Unit
	mayCreate bool // the Compose file allows it
}

// presence is what all machines say about one path or volume.
type presence struct {
	exists bool
	doubt  string // why it may exist all the same, or ""
	awaits string // a machine that has given no answer, or ""
	disk   string // the innermost mount point above the path on any machine
}

// await notes the first machine that has given no answer.
func (p *presence) await(machine, doubt string) {
	if p.awaits == "" {
		p.awaits = machine
		p.doubt = doubt
	}
}

// findFolders does step 2 of a completer.
func (cp *completer) findFolders(ctx context.Context) (refusals error) {
	var wanted []wantedVolume
	var names []string
	for _, u := range cp.services {
		for _, v := range cp.unrecorded(u) {
			wanted = append(wanted, v)
			names = distinct.Append(names, v.Name)
		}
	}
	if wanted == nil {
		return nil
	}
	found, err := cp.askMachines(ctx, names)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	if err != nil {
		return err
	}
	isWritten := func(v wantedVolume) bool {
		return slices.ContainsFunc(wanted, func(w wantedVolume) bool { return w.mayCreate && !w.ReadOnly && w.Overlaps(v.Name) })
	}
	announced := map[string]bool{}
	for _, v := range wanted {
		c := cp.completions[v.service.Name]
		p := found[v.Name]
		about := func(text string) Warning { return v.service.warn("Volume", v.Source, text) }
		isExternal := !path.IsAbs(v.Name)
		isNew := !slices.Contains(cp.cluster.stored(v.service.Name).Profile.Paths, v.Name)
		mayCreate := v.mayCreate && isWritten(v)
		switch {
		case isExternal && !p.exists && p.doubt == "":
			text := fmt.Sprintf("the external volume %s exists on no machine: create it with fleetctl volume import --new --machine MACHINE %[1]s, or remove external", v.Name)
			refusals = errors.Join(refusals, about(text).asError())
		case isExternal:
			c.Existing = distinct.Append(c.Existing, v.Name)
			if !p.exists {
				cp.warnings = append(cp.warnings, about(fmt.Sprintf("the service waits for the external volume %s: %s", v.Name, p.doubt)))
			}
		case p.exists:
		case p.awaits != "" && isNew && mayCreate:
			text := fmt.Sprintf("%s is not created, because %s: apply again when %s is back, or create the folder on one machine", v.Name, p.doubt, p.awaits)
			if !announced[v.Name] {
				announced[v.Name] = true
				refusals = errors.Join(refusals, about(text).asError())
			}
		case p.doubt != "":
			cp.warnings = append(cp.warnings, about(fmt.Sprintf("%s is not created, because %s: apply again later, or create it on one machine", v.Name, p.doubt)))
		case !mayCreate:
			cp.warnings = append(cp.warnings, about(v.Name+" exists on no machine, and no service may create it: the service waits until a machine has it"))
		default:
			c.Folders = slices.DeleteFunc(c.Folders, func(f composefile.NewFolder) bool { return f.Path == v.Name && f.Disk != p.disk })
			c.Folders = distinct.Append(c.Folders, composefile.NewFolder{Path: v.Name, Disk: p.disk})
			if !v.ReadOnly && !announced[v.Name] {
				announced[v.Name] = true
				cp.warnings = append(cp.warnings, about(v.Name+" exists on no machine, so it is created as an empty folder"))
			}
		}
		cp.completions[v.service.Name] = c
	}
	return refusals
}

// unrecorded returns the paths and external volumes to ask for. It drops those from the completion that the service no longer has.
func (cp *completer) unrecorded(u Unit) (wanted []wantedVolume) {
	profile := unit.ProfileOf(u.Name, u.File)
	external := u.File.Values(composefile.Section, "External")
	c := cp.completions[u.Name]
	c.Folders = slices.DeleteFunc(c.Folders, func(f composefile.NewFolder) bool { return !slices.Contains(profile.Paths, f.Path) })
	c.Existing = slices.DeleteFunc(c.Existing, func(name string) bool { return !slices.Contains(external, name) })
	cp.completions[u.Name] = c
	status := cp.status.Units[u.Name]
	works := status.Verdict.OK && !release.IsDown(status.Verdicts)
	if !cp.isChanged(u) && works {
		return nil
	}
	for _, v := range profile.Volumes {
		isItsRecord := func(r record.Volume) bool {
			// A unit gets the record with its place, also for a missing path. Only the epoch shows that there was data.
			mayBeMissing := !works && cp.status.GuardsData && path.IsAbs(r.Name) && r.Epoch == ""
			return !r.Forgotten && !mayBeMissing && within(r.Name, v.Name)
		}
		mustExist := slices.Contains(profile.Paths, v.Name) || slices.Contains(external, v.Name)
		if mustExist && !slices.ContainsFunc(cp.cluster.volumes, isItsRecord) {
			wanted = append(wanted, wantedVolume{Volume: v, service: u, mayCreate: slices.Contains(u.File.Values(composefile.Section, "Create"), v.Source)})
		}
	}
	return wanted
}

// askMachines returns a presence for each name.
func (cp *completer) askMachines(ctx context.Context, names []string) (_ map[string]presence, err error) {
	if cp.survey, err = newSurvey(ctx, cp.client); err != nil {
		return nil, err
	}
	if err := cp.survey.ask(ctx, cp.client, names); err != nil {
		return nil, err
	}
	if len(cp.machines) == 0 || !cp.survey.hasAnswers() {
		return nil, errors.ErrUnsupported
	}
	all := map[string]presence{}
	for _, name := range names {
		p := presence{disk: "/"}
		for _, m := range cp.machines {
			answer := cp.survey.answers[m.ID][name]
			p.exists = p.exists || answer.Exists
			switch err := cp.survey.failures[m.ID]; {
			case err != nil:
				p.await(m.Name(), fmt.Sprintf("%s may have it (%s)", m.Name(), reasonOf(err)))
			case answer.IsUnmounted:
				p.doubt = cmp.Or(p.doubt, "its disk is not mounted on "+m.Name())
			case len(answer.Disk) > len(p.disk):
				p.disk = answer.Disk
			}
		}
		for _, down := range slices.Sorted(maps.Values(cp.survey.down)) {
			p.await(down, down+" is down, and may have it")
		}
		all[name] = p
	}
	return all, nil
}
