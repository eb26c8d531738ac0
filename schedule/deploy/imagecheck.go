package deploy

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/unit"
)

// A completer also adds what a service takes from the HEALTHCHECK of its image, in the same steps as the volumes.

// findRunningChecks is a part of step 3. A service whose machine gives no answer stays as it is.
func (cp *completer) findRunningChecks(ctx context.Context, running []unit.Unit) {
	checks, _ := askAll(running, func(u unit.Unit) ([]string, error) {
		return cp.askCheck(ctx, cp.cluster.stored(u.Name).Machine, u)
	})
	cp.setChecks(checks)
}

// findNextChecks is a part of step 4. It follows prepare, which has brought the images to a machine.
func (cp *completer) findNextChecks(ctx context.Context, changed []unit.Unit, explain func(name string, err error) error) error {
	checks, err := askAll(changed, func(u unit.Unit) ([]string, error) {
		u.File = cp.complete(u.Name, u.File)
		settings, err := cp.findNextCheck(ctx, u)
		if err != nil {
			return nil, explain(u.Name, err)
		}
		return settings, nil
	})
	cp.setChecks(checks)
	return err
}

func (cp *completer) findNextCheck(ctx context.Context, u unit.Unit) (settings []string, err error) {
	c := proposal.CompletionOf(u.File)
	for _, id := range append(cp.machinesFor(u), "") {
		if settings, err = cp.askCheck(ctx, id, u); err == nil {
			break
		}
	}
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		return c.Check, nil
	case err != nil, slices.Equal(settings, c.Check):
		return settings, err
	}
	c.Check = settings
	u.File = proposal.WithCompletion(u.File, c)
	_, err = cp.prepare(ctx, u) // it ties the image to the file, which now has another hash
	return settings, err
}

func (cp *completer) askCheck(ctx context.Context, machine string, u unit.Unit) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, lookLimit)
	defer cancel()
	return cp.client.ImageCheck(ctx, machine, u, cp.serviceOf(u.Name).CheckDefaults)
}

func (cp *completer) setChecks(checks map[string][]string) {
	for name, settings := range checks {
		c := cp.completions[name]
		c.Check = settings
		cp.completions[name] = c
	}
}
