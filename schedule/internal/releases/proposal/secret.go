package proposal

import (
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// This file gives each secret one application that may change it with a release. That is the one whose folder brings
// the value. Other applications may use the secret, and "fleetctl secret set" may change each one.

// SecretMark is the key in [X-Compose] for a secret whose value the folder of a service brings: "NAME VERSION".
const SecretMark = "Secret"

func broughtSecrets(u record.Unit) (names []string) {
	for _, value := range u.File.Values(composefile.Section, SecretMark) {
		name, _, _ := strings.Cut(value, " ")
		names = append(names, name)
	}
	return names
}

func brings(secret string) func(record.Unit) bool {
	return func(u record.Unit) bool { return slices.Contains(broughtSecrets(u), secret) }
}

func uses(secret string) func(record.Unit) bool {
	return func(u record.Unit) bool {
		return slices.Contains(u.Options.Secrets, secret) || slices.Contains(u.Profile.Secrets, secret)
	}
}

// checkSecretOwners refuses a value for the secret of another application. It also refuses the same value from a second
// folder, because neither of them could change it afterwards.
func checkSecretOwners(o *outcome) {
	claimed := slices.Clone(o.Proposal.Secrets)
	for _, u := range o.changed {
		claimed = append(claimed, broughtSecrets(u)...)
	}
	if claimed == nil || o.TakeOver {
		return
	}
	own, others := o.splitUsers()
	for _, secret := range slices.Compact(slices.Sorted(slices.Values(claimed))) {
		isChanged := slices.Contains(o.Proposal.Secrets, secret)
		isOwner := slices.ContainsFunc(own, brings(secret))
		owner := slices.IndexFunc(others, brings(secret))
		user := slices.IndexFunc(others, uses(secret))
		overwrites := isChanged && slices.Contains(o.Cluster.Secrets, secret)
		var reason string
		switch {
		case owner >= 0 && (isChanged || !isOwner):
			reason = "belongs to " + describe(others[owner], o.Application)
		case isOwner, !overwrites:
			continue
		case user >= 0:
			reason = fmt.Sprintf("has another value, and %s uses it", describe(others[user], o.Application))
		case slices.ContainsFunc(own, uses(secret)), o.isNamedForSender(secret):
			continue
		default:
			reason = fmt.Sprintf("has another value, and %s has not used it so far", o.describeSender())
		}
		at := Place{Keys: []string{"Secrets", "Secret"}, Value: secret}
		if i := slices.IndexFunc(o.Put, uses(secret)); i >= 0 {
			at.Unit = o.Put[i].Name
		}
		o.refuseClaim(at, "", "the secret "+secret+" "+reason, "give the secret another name, mark it as external, or "+setTakeOver)
	}
}

// splitUsers returns the present units that use secrets: those of the sender, and the others.
func (o *outcome) splitUsers() (own, others []record.Unit) {
	projects := o.projects()
	for _, name := range sortedNames(o.before) {
		for _, u := range o.before[name] {
			isOfApplication := u.Application != "" && o.isOwn(o.Application, u.Application)
			switch {
			case release.SecretsOf(u) == nil:
			case o.isProposed[name], isOfApplication, slices.Contains(projects, u.Profile.Compose.Project):
				own = append(own, u)
			default:
				others = append(others, u)
			}
		}
	}
	return own, others
}

// isNamedForSender reports whether a secret has the name that a Compose project gives to its own ones.
func (o *outcome) isNamedForSender(secret string) bool {
	return slices.ContainsFunc(o.projects(), func(project string) bool { return strings.HasPrefix(secret, project+"_") })
}

// projects returns the Compose projects of the proposed units.
func (o *outcome) projects() (names []string) {
	for _, u := range o.Put {
		if project := u.Profile.Compose.Project; project != "" && !slices.Contains(names, project) {
			names = append(names, project)
		}
	}
	return names
}

// checkMissingSecrets refuses a unit that could not start.
func checkMissingSecrets(o *outcome) {
	const text = "secret %s does not exist: create it with fleetctl secret set %[1]s"
	isMissing := func(name string) bool {
		return !slices.Contains(o.Cluster.Secrets, name) && !slices.Contains(o.Proposal.Secrets, name)
	}
	for _, u := range o.changed {
		if u.DesiredState == record.Inactive {
			continue
		}
		for _, name := range u.Options.Secrets {
			if isMissing(name) {
				o.refuse(lineOf(u, "Secrets", name), text, name)
			}
		}
		for _, name := range u.Profile.Secrets {
			if isMissing(name) {
				o.note(lineOf(u, "Secret", name), text+", unless Podman has it on all machines", name)
			}
		}
	}
}
