package release

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Content is what an application consists of in one release.
type Content struct {
	Units []Member `json:"units"` // sorted by name
	// Secrets has the fingerprint of each value, by the name of the secret.
	Secrets map[string]string `json:"secrets,omitempty"`
	// Images has the images by the hash of a file, and by the name of each unit that has other images than its file.
	// The machines find some of them only while they carry out the release, so the engine adds them at the end.
	Images map[string]unit.Images `json:"images,omitempty"`
}

// Member is a unit in a Content.
type Member struct {
	Name  string       `json:"name"`
	Hash  string       `json:"hash"`
	State record.State `json:"state"`
	// Inherits is true for an instance that has its application from its template.
	Inherits bool `json:"inherits,omitempty"`
}

// IsMember reports whether a unit is a part of the releases of an application. The unit of "fleetctl run" is none.
func IsMember(u record.Unit, application record.ApplicationName) bool {
	return u.Application == application && !u.Profile.Compose.OneOff
}

// MembersOf returns the units of an application.
func MembersOf(all []record.Unit, application record.ApplicationName) []record.Unit {
	return slices.DeleteFunc(slices.Clone(all), func(u record.Unit) bool { return !IsMember(u, application) })
}

// ContentOf returns a content without secrets and images.
func ContentOf(units []record.Unit) (c Content) {
	names := map[string]bool{}
	for _, u := range units {
		names[u.Name] = true
	}
	for _, u := range units {
		name := unit.Name(u.Name)
		inherits := u.OwnApplication == "" && name.Instance() != "" && names[name.Template()]
		c.Units = append(c.Units, Member{Name: u.Name, Hash: u.Hash.String(), State: u.DesiredState, Inherits: inherits})
	}
	slices.SortFunc(c.Units, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	return c
}

// SecretsOf returns the sorted names of the secrets that some units use.
func SecretsOf(units ...record.Unit) (names []string) {
	for _, u := range units {
		names = append(append(names, u.Options.Secrets...), u.Profile.Secrets...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Member returns a unit, or the zero value.
func (c Content) Member(name string) Member {
	if i, ok := slices.BinarySearchFunc(c.Units, name, func(m Member, name string) int { return strings.Compare(m.Name, name) }); ok {
		return c.Units[i]
	}
	return Member{}
}

// ImagesOf returns the images that a unit has run, as far as they are known.
func (c Content) ImagesOf(name string) unit.Images {
	if images, ok := c.Images[name]; ok {
		return images
	}
	return c.Images[c.Member(name).Hash]
}

// SetImages records the images of a unit.
func (c *Content) SetImages(name string, images unit.Images) {
	if len(images) == 0 {
		return
	}
	if c.Images == nil {
		c.Images = map[string]unit.Images{}
	}
	hash := c.Member(name).Hash
	switch shared, ok := c.Images[hash]; {
	case !ok:
		c.Images[hash] = images
	case !shared.Has(images):
		c.Images[name] = images
	}
}

// ID names the record of a content.
func (c Content) ID() string {
	text, _ := json.Marshal(c) // it has only strings
	return fmt.Sprintf("%.20x", sha256.Sum256(text))
}

// Files identifies the units with their files. It ignores the desired states, because a stop makes no release.
func (c Content) Files() string {
	sum := sha256.New()
	for _, m := range c.Units {
		fmt.Fprintln(sum, m.Name, m.Hash)
	}
	return fmt.Sprintf("%.12x", sum.Sum(nil))
}

// Equal reports whether two contents have the same files and secrets.
func (c Content) Equal(other Content) bool {
	return c.Files() == other.Files() && maps.Equal(c.Secrets, other.Secrets)
}

// Lacks returns the sorted names of the units that only the other contents have.
func (c Content) Lacks(others ...Content) (names []string) {
	for _, other := range others {
		for _, m := range other.Units {
			if c.Member(m.Name).Name == "" {
				names = append(names, m.Name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (c Content) differencesFrom(before Content) []record.Difference {
	hashes := func(c Content) map[string]string {
		all := map[string]string{}
		for _, m := range c.Units {
			all[m.Name] = m.Hash
		}
		return all
	}
	return slices.Concat(differences(hashes(before), hashes(c), false), differences(before.Secrets, c.Secrets, true))
}

func differences(before, after map[string]string, areSecrets bool) (all []record.Difference) {
	both := map[string]string{}
	maps.Copy(both, before)
	maps.Copy(both, after)
	for name := range both {
		if before[name] != after[name] {
			all = append(all, record.Difference{Name: name, IsSecret: areSecrets, IsNew: before[name] == "", IsGone: after[name] == ""})
		}
	}
	slices.SortFunc(all, func(a, b record.Difference) int { return cmp.Compare(a.Name, b.Name) })
	return all
}
