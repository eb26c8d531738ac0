package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/composefile"
	"github.com/strakeproject/strake/internal/flagtext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/errkind"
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

// secretRules say which secrets a plan may replace.
type secretRules struct {
	id       identity
	takeOver bool
}

// planSecrets sets p.Secrets, and returns the comparisons by name.
func (p *Plan) planSecrets(ctx context.Context, client *api.Client, c cluster, f Folder, rules secretRules) (map[string]record.SecretComparison, error) {
	if len(f.project.Secrets) == 0 {
		return nil, nil
	}
	stored, err := client.Secrets(ctx)
	if err != nil {
		return nil, fmt.Errorf("list secrets: %w", err)
	}
	comparisons := map[string]record.SecretComparison{}
	for _, name := range slices.Sorted(maps.Keys(f.project.Secrets)) {
		secret := f.project.Secrets[name]
		exists := slices.ContainsFunc(stored, func(s record.SecretUse) bool { return s.Name == name })
		if len(secret.Value()) > record.MaxSecretBytes {
			return nil, fmt.Errorf("%s is larger than the %d bytes of a secret", secret.Source, record.MaxSecretBytes)
		}
		if comparisons[name], err = client.CompareSecret(ctx, name, secret.Value()); err != nil {
			return nil, fmt.Errorf("compare the secret %s with %s: %w", name, secret.Source, err)
		}
		if comparisons[name].IsStored {
			continue
		}
		if owner := c.otherOwnerOf(name, f, rules.id); exists && owner != "" && !rules.takeOver {
			const text = "the secret %s differs from %s, and %s: give the secret another name, mark it as external, or {set PlanOptions.TakeOver|add --take-over}"
			return nil, errkind.Conflict(flagtext.Errorf(text, name, secret.Source, owner))
		}
		p.Secrets = append(p.Secrets, SecretChange{Name: name, Source: secret.Source, IsNew: !exists, value: secret.Value})
	}
	return comparisons, nil
}

// otherOwnerOf says why a secret may belong to something else than a folder, or returns "".
func (c cluster) otherOwnerOf(secret string, f Folder, id identity) string {
	isUsed := false
	for _, name := range slices.Sorted(maps.Keys(c.units)) {
		u, application := c.units[name], c.applicationOf(name)
		isOfProject := u.File.Value(composefile.Section, "Project") == f.project.Name
		isOfApplication := application != "" && id.same[application]
		switch {
		case !slices.Contains(slices.Concat(u.Options.Secrets, u.Profile.Secrets), secret):
		case f.has(name) || isOfProject || isOfApplication:
			isUsed = true
		default:
			return name + " of another application uses it"
		}
	}
	if !isUsed && !strings.HasPrefix(secret, f.project.Name+"_") {
		return "the project has not used it so far"
	}
	return ""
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

// storesSecret reports whether a secret exists before the plan changes a unit.
func (p *Plan) storesSecret(name string) bool {
	return slices.ContainsFunc(p.Secrets, func(s SecretChange) bool { return s.Name == name })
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
