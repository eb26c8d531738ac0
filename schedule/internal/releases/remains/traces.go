// Package remains decides what belongs to an application, and what a removal may delete. It does no I/O.
//
//	units, releases, note ── Traces ──> Of ──> record.Remnant ──> RemovalOf ──> the machines
package remains

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// Traces is what the files of some units name. The store keeps it as a note when the releases of an application end,
// because the record of a volume does not tell whether the application has made it.
type Traces struct {
	// Application is empty for one unit without an application.
	Application record.ApplicationName `json:"application"`
	Units       []string               `json:"units,omitempty"`
	// Volumes has all mounts. States, External and Foreign sort some of them, see record.StayReason.
	Volumes  []string `json:"volumes,omitempty"`
	States   []string `json:"states,omitempty"`
	External []string `json:"external,omitempty"`
	Foreign  []string `json:"foreign,omitempty"`
	// Networks has all that the units join, and MadeNetworks those of them that they define.
	Networks     []string `json:"networks,omitempty"`
	MadeNetworks []string `json:"madeNetworks,omitempty"`
	Secrets      []string `json:"secrets,omitempty"`
	Hosts        []string `json:"hosts,omitempty"`
	// Images has the tag of each built or loaded image, by ID.
	Images map[string]string `json:"images,omitempty"`
}

// IsOf reports whether a unit goes with an application.
func IsOf(u record.Unit, application record.ApplicationName) bool {
	isRun := u.Application == "" && u.Profile.Compose.OneOff && u.Profile.Compose.Project == string(application)
	return u.Application == application || isRun
}

// Add adds what some units name.
func (t *Traces) Add(units ...record.Unit) {
	for _, u := range units {
		p := u.Profile.WithState()
		t.Units = distinct.Append(t.Units, u.Name)
		for _, v := range p.Volumes {
			t.Volumes = distinct.Append(t.Volumes, v.Name)
			if layout.WhyNotPooled(u, v) != "" {
				t.Foreign = distinct.Append(t.Foreign, v.Name)
			}
		}
		t.States = distinct.Append(t.States, p.StateDirectories...)
		t.External = distinct.Append(t.External, u.File.Values(composefile.Section, composefile.ExternalKey)...)
		t.Foreign = distinct.Append(t.Foreign, p.NetworkVolumes...)
		t.addNetworks(u)
		t.Secrets = distinct.Append(t.Secrets, release.SecretsOf(u)...)
		for _, route := range u.Options.Routes {
			if route.Host != "" {
				t.Hosts = distinct.Append(t.Hosts, route.Host)
			}
		}
		for _, image := range u.File.Images() {
			if !image.IsOwn() {
				continue
			}
			if t.Images == nil {
				t.Images = map[string]string{}
			}
			for id := range maps.Values(image.IDs) {
				t.Images[id] = image.Tag()
			}
		}
	}
}

// addNetworks counts a network of a Compose project as its own only by its name, because a plan also defines the
// external ones.
func (t *Traces) addNetworks(u record.Unit) {
	for _, link := range u.Profile.Shares {
		if link.Key != "Network" {
			continue
		}
		t.Networks = distinct.Append(t.Networks, link.Name)
		project := u.Profile.Compose.Project
		mayBeExternal := project != "" && !strings.HasPrefix(link.Name, project+"_")
		if slices.Contains(u.Profile.MadeNetworks, link.Name) && !mayBeExternal {
			t.MadeNetworks = distinct.Append(t.MadeNetworks, link.Name)
		}
	}
}

// IsEmpty reports whether the units name nothing that could outlast them.
func (t Traces) IsEmpty() bool {
	return len(t.Volumes)+len(t.Foreign)+len(t.MadeNetworks)+len(t.Secrets)+len(t.Hosts)+len(t.Images) == 0
}

// user returns the value of Remnant.User.
func (t Traces) user() string { return cmp.Or(string(t.Application), cmp.Or(t.Units...)) }
