package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// A Compose project can bring the values of its secrets. Each service gets a mark with the fingerprint of each value,
// which only the key of the cluster can make. So a new value is an ordinary rollout, and a plan that ends after it has
// stored the value leaves the rest to the next plan.

// SecretChange is a secret of a Compose project that a Plan stores.
type SecretChange struct {
	Name   string
	Source string // "./key.txt", or "the variable KEY"
	IsNew  bool

	value func() []byte
}

// String returns "store the changed secret shop_key from ./key.txt".
func (s SecretChange) String() string {
	if s.value == nil {
		return "take the secret " + s.Name + " from " + s.Source
	}
	if s.IsNew {
		return "store the new secret " + s.Name + " from " + s.Source
	}
	return "store the changed secret " + s.Name + " from " + s.Source
}

// planSecrets sets p.Secrets, and returns the comparisons by name. It leaves out the secrets that only other units of
// the folder use.
func (p *Plan) planSecrets(ctx context.Context, client *api.Client, f Folder, units []Unit) (map[string]record.SecretComparison, error) {
	comparisons := map[string]record.SecretComparison{}
	for _, name := range slices.Sorted(maps.Keys(f.project.Secrets)) {
		usesIt := func(u Unit) bool { return slices.Contains(u.File.Values("X-Fleet", "Secrets"), name) }
		if !slices.ContainsFunc(units, usesIt) && slices.ContainsFunc(f.Units, usesIt) {
			continue
		}
		secret := f.project.Secrets[name]
		if len(secret.Value()) > record.MaxSecretBytes {
			return nil, fmt.Errorf("%s is larger than the %d bytes of a secret", secret.Source, record.MaxSecretBytes)
		}
		compared, err := client.CompareSecret(ctx, name, secret.Value())
		if err != nil {
			return nil, fmt.Errorf("compare the secret %s with %s: %w", name, secret.Source, err)
		}
		comparisons[name] = compared
		if !compared.IsStored {
			p.Secrets = append(p.Secrets, SecretChange{Name: name, Source: secret.Source, IsNew: !slices.Contains(p.before.secrets, name), value: secret.Value})
		}
	}
	return comparisons, nil
}

// secretMarks returns a mark for each secret of a unit. A + follows the fingerprint each time that the same value
// returns while the unit may run with another, as after a rollback.
func secretMarks(comparisons map[string]record.SecretComparison, u Unit, old *unit.File) (marks []unit.Option) {
	versions := map[string]string{}
	for _, value := range old.Values(composefile.Section, secretMark) {
		name, version, _ := strings.Cut(value, " ")
		versions[name] = version
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(u.File.Values("X-Fleet", "Secrets")))) {
		switch next, isKnown := comparisons[name]; {
		case !isKnown:
		case strings.TrimRight(versions[name], "+") != next.Fingerprint:
			versions[name] = next.Fingerprint
		case !next.IsStored:
			versions[name] += "+"
		}
		if versions[name] != "" {
			marks = append(marks, mark(secretMark, name+" "+versions[name]))
		}
	}
	return marks
}

func (p *Plan) storeSecrets(ctx context.Context, c *api.Client, o WaitOptions) error {
	for _, s := range p.Secrets {
		if s.value == nil {
			return errors.New("only NewPlan can add a secret to a plan")
		}
		o.report(Event{Secret: &s})
		if err := c.SetSecret(ctx, s.Name, s.value()); err != nil {
			return fmt.Errorf("%s: %w", s, err)
		}
	}
	return nil
}

// warnAboutKeptSecrets follows a failure. Without a release, a secret has only one value.
func (p *Plan) warnAboutKeptSecrets(o WaitOptions) {
	for _, s := range p.Secrets {
		if !s.IsNew {
			text := fmt.Sprintf("the secret %s keeps its new value, also for a service that goes back: if it is wrong, correct %s, and apply again", s.Name, s.Source)
			o.report(Event{Warning: &Warning{Text: text}})
		}
	}
}
