package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file asks package proposal what the server will say, and gives each answer its file and line.

// addDefaults writes the safe defaults into the units. It returns the notes about them.
func (c cluster) addDefaults(units []Unit) ([]Warning, error) {
	parsed, err := parseUnits(units)
	if err != nil {
		return nil, err
	}
	completed, notes, err := proposal.WithDefaults(c.forProposal(), parsed)
	if err != nil {
		return nil, err
	}
	for i, u := range completed {
		units[i].File = u.File
	}
	return locateNotes(units, notes), nil
}

func parseUnits(units []Unit) ([]record.Unit, error) {
	all := make([]record.Unit, len(units))
	for i, u := range units {
		var err error
		if all[i], err = (record.Unit{Name: u.Name, DesiredState: u.DesiredState}).WithFile(u.File); err != nil {
			return nil, fmt.Errorf("%s: %w", u.Name, err)
		}
	}
	return all, nil
}

// preview lets package proposal judge the units of the plan, and gives them the files that the server would store.
func (p *Plan) preview(units []Unit) error {
	q := proposal.Proposal{Application: p.sender.name, Continues: p.sender.continues, TakeOver: p.sender.takesOver, Remove: p.before.pruned}
	var err error
	if q.Put, err = parseUnits(units); err != nil {
		return err
	}
	for i, u := range q.Put {
		q.Put[i].Application = p.applicationOf(u.Name)
		q.Put[i].OwnApplication = p.applications[u.Name]
		if p.sender.isForeign[u.Name] {
			q.Put[i].Application = p.sender.name
		}
	}
	for _, s := range p.Secrets {
		q.Secrets = append(q.Secrets, s.Name)
	}
	admitted, err := proposal.Admit(p.before.forProposal(), q)
	if err != nil {
		return p.before.locateRefusals(units, err)
	}
	for i, u := range admitted.Put {
		units[i].File = u.File
	}
	p.Warnings = distinct.Append(p.Warnings, locateNotes(units, admitted.Notes)...)
	return nil
}

// explainRefusal returns the reasons against a single unit with their files and lines, which the server does not know. It
// returns nil if it finds none, and the answer of the server then stands.
func explainRefusal(ctx context.Context, client *api.Client, u Unit) error {
	next, err := record.Unit{Name: u.Name, DesiredState: u.DesiredState}.WithFile(u.File)
	if err != nil || !proposal.NeedsAll(next) {
		return nil
	}
	c, err := readForPlan(ctx, client)
	if err != nil {
		return nil
	}
	next.Application = c.applicationOf(u.Name)
	_, err = proposal.Admit(c.forProposal(), proposal.Proposal{Kind: proposal.Single, Application: next.Application, Put: []record.Unit{next}})
	return c.locateRefusals([]Unit{u}, err)
}

func locateNotes(units []Unit, notes []proposal.Note) (warnings []Warning) {
	byName := unitsByName(units)
	isSaid := map[Warning]bool{} // units share a network, and replicas a line
	for _, n := range notes {
		if w := byName[n.Unit].warnAt(n.Place, n.Text); !isSaid[w] {
			isSaid[w] = true
			warnings = append(warnings, w)
		}
	}
	return warnings
}

// locateRefusals returns a [*unit.FileError] for each refusal in an error of proposal.Admit.
func (c cluster) locateRefusals(units []Unit, err error) error {
	refusals := proposal.Refusals(err)
	if refusals == nil {
		return err
	}
	byName := unitsByName(units)
	var faults []error
	isSaid := map[Warning]bool{}
	for _, r := range refusals {
		switch {
		case slices.Contains(c.former, r.Rival):
			r.Reason += ", which the folder no longer has"
			r.Advice = flagtext.Errorf(setPrune + " to destroy it")
		case slices.Contains(c.doubtful, r.Rival) && c.applicationOf(r.Rival) != "": // the same program has made it
			r.Advice = fmt.Errorf("if it is obsolete, destroy %s first; otherwise %w", r.Rival, r.Advice)
		}
		switch w := byName[r.Unit].warnAt(r.Place, r.Reason); {
		case isSaid[w]:
		case r.Unit == "":
			faults = append(faults, r)
		case w.Line == 0 && slices.Contains(r.Keys, "Data"): // see nameData
			faults = append(faults, w.errorf("sharing a folder with another unit: %w", r.Unwrap()))
		default:
			isSaid[w] = true
			faults = append(faults, w.wrap(r.Unwrap()))
		}
	}
	return errors.Join(faults...)
}

func unitsByName(units []Unit) map[string]Unit {
	byName := make(map[string]Unit, len(units))
	for _, u := range units {
		byName[u.Name] = u
	}
	return byName
}

// warnAt returns a warning for a place in the files of a unit.
func (u Unit) warnAt(at proposal.Place, text string) Warning {
	for _, isExact := range []bool{true, false} {
		for _, s := range u.Sources {
			if line := at.LineIn(s.File, isExact); line > 0 {
				return Warning{s.Path, line, text}
			}
		}
	}
	return u.warn("", "", text)
}

// readDefaults is addDefaults for one unit. It reads the cluster only if a rule concerns the unit.
func readDefaults(ctx context.Context, client *api.Client, u Unit) (*unit.File, []Warning, error) {
	next, err := record.Unit{Name: u.Name, DesiredState: u.DesiredState}.WithFile(u.File)
	if err != nil || !proposal.HasDefaults(next) {
		return u.File, nil, err
	}
	c := cluster{units: map[string]record.Unit{}}
	if c.status, err = client.Status(ctx); err != nil {
		return nil, nil, fmt.Errorf("read the status: %w", err)
	}
	switch old, err := client.Unit(ctx, u.Name); {
	case err == nil:
		c.units[u.Name], _ = old.Stored() // an invalid file has no defaults
	case !errors.Is(err, recordstore.ErrUnitNotFound):
		return nil, nil, err
	}
	units := []Unit{u}
	notes, err := c.addDefaults(units)
	if err != nil {
		return nil, nil, err
	}
	more, err := units[0].askAboutPrivatePorts(ctx, client, c.units[u.Name])
	return units[0].File, append(notes, more...), err
}
