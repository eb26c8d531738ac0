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
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// lookLimit is the time for a machine to answer a question of a plan.
const lookLimit = 25 * time.Second

// survey has what the machines say about places: absolute paths, and names of Podman's volumes.
type survey struct {
	machines []record.Machine                          // the registered ones, by name
	down     map[string]string                         // the names of the others, by ID
	answers  map[string]map[string]unit.VolumePresence // by machine ID and place
	failures map[string]error                          // by machine ID; such a machine is not asked again
}

func newSurvey(ctx context.Context, client *api.Client) (*survey, error) {
	machines, err := client.Machines(ctx)
	if err != nil {
		return nil, fmt.Errorf("list machines: %w", err)
	}
	s := &survey{answers: map[string]map[string]unit.VolumePresence{}, failures: map[string]error{}}
	for _, m := range machines {
		s.machines = append(s.machines, m.Stored())
		s.answers[m.ID] = map[string]unit.VolumePresence{}
	}
	slices.SortFunc(s.machines, func(a, b record.Machine) int { return cmp.Compare(a.Name(), b.Name()) })
	s.down, err = findDownMachines(ctx, client)
	return s, err
}

// findDownMachines returns the machines that have run units, and still belong to the cluster. A witness has run none.
func findDownMachines(ctx context.Context, client *api.Client) (map[string]string, error) {
	names, err := client.Names(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the names of the machines: %w", err)
	}
	maps.DeleteFunc(names, func(_ string, m record.NamedMachine) bool { return !m.Down })
	if len(names) == 0 {
		return nil, nil
	}
	findings, err := client.Findings(ctx)
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return nil, fmt.Errorf("list findings: %w", err)
	}
	down := map[string]string{}
	for id, m := range names {
		isMissed := slices.ContainsFunc(findings, func(f record.Finding) bool {
			return f.Code == code.MachineUnreachable && strings.EqualFold(cmp.Or(f.Machine, f.Subject), m.Name)
		})
		if isMissed {
			down[id] = names.Of(id)
		}
	}
	return down, nil
}

// ask adds the answers that are missing. It fails only if ctx ends.
func (s *survey) ask(ctx context.Context, client *api.Client, places []string) error {
	places = slices.Compact(slices.Sorted(slices.Values(places)))
	errs := make([]error, len(s.machines))
	var asking sync.WaitGroup
	for i, m := range s.machines {
		answers := s.answers[m.ID]
		open := slices.DeleteFunc(slices.Clone(places), func(place string) bool {
			_, isKnown := answers[place]
			canHave := path.IsAbs(place) || m.Facts["podman"] != ""
			return isKnown || !canHave
		})
		errs[i] = s.failures[m.ID]
		if errs[i] == nil && len(open) > 0 {
			asking.Go(func() { errs[i] = askMachine(ctx, client, m.ID, open, answers) })
		}
	}
	asking.Wait()
	for i, m := range s.machines {
		s.failures[m.ID] = errs[i]
	}
	return ctx.Err()
}

func askMachine(ctx context.Context, client *api.Client, id string, places []string, answers map[string]unit.VolumePresence) error {
	ctx, cancel := context.WithTimeout(ctx, lookLimit)
	defer cancel()
	found, err := client.FindVolumes(ctx, id, places)
	maps.Copy(answers, found)
	return err
}

// hasAnswers reports whether the server can look at its machines.
func (s *survey) hasAnswers() bool {
	return slices.ContainsFunc(s.machines, func(m record.Machine) bool { return !errors.Is(s.failures[m.ID], errors.ErrUnsupported) })
}
