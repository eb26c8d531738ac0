package podman

import (
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// This file finds the devices and networks that a unit expects on its machine.

// Equipment has the things that no part of a unit creates.
type Equipment struct {
	// Devices are paths, or names in the Container Device Interface, such as nvidia.com/gpu=all.
	Devices []string
	// Networks are names in Podman.
	Networks []string
	// Interfaces are the parents of macvlan and ipvlan networks.
	Interfaces []string
}

// Equipment leaves out what only the start can tell, and what the unit's own commands may create.
func (b Bundle) Equipment() (e Equipment) {
	if _, help := b.Paths(); help == OwnHelp {
		return e
	}
	add := func(list *[]string, name string) {
		if name != "" && !strings.ContainsAny(name, "$%*?[") && !slices.Contains(*list, name) {
			*list = append(*list, name)
		}
	}
	for _, p := range b.Parts {
		if p.Unit != b.Parts[0].Name {
			continue
		}
		for _, value := range Words(p.All("AddDevice", "--device")...) {
			switch device := p.Expand(value); {
			case path.IsAbs(device):
				source, _, _ := strings.Cut(device, ":")
				add(&e.Devices, source)
			case cdiName().MatchString(device):
				add(&e.Devices, device)
			}
		}
		for _, a := range b.Attachments(p) {
			_, isLocal := b.Network(p.Expand(a.Ref))
			isContainer := a.Name == "container" || path.Ext(a.Ref) == ".container"
			isMade := path.Ext(a.Ref) == ".network" || slices.Contains(b.MadeNetworks(), a.Name)
			if isLocal && !isContainer && !isMade {
				add(&e.Networks, a.Name)
			}
			if driver := a.file.Get("Driver"); driver != "macvlan" && driver != "ipvlan" {
				continue
			}
			for _, option := range commaFields(Words(a.file.All("Options", "--opt", "-o")...)...) {
				if parent, ok := strings.CutPrefix(option, "parent="); ok {
					add(&e.Interfaces, parent)
				}
			}
		}
	}
	return e
}

var (
	cdiName       = lazy.Regexp(`^\w[\w.-]*/[\w.-]+=`)
	networkCreate = lazy.Regexp(`\bnetwork\s+create\s([^;&|]*)`)
)

// MadeNetworks returns the networks that the parts create. For a command, it returns each word that may be the name.
func (b Bundle) MadeNetworks() (names []string) {
	for _, p := range b.Parts {
		if Section(p.Name) == "Network" {
			_, name := b.find(p.Name, ".network")
			names = append(names, name)
		}
		for _, line := range slices.Concat(p.Values("Service", "ExecStartPre"), p.Values("Service", "ExecStart")) {
			for _, m := range networkCreate().FindAllStringSubmatch(p.Expand(line), -1) {
				names = append(names, strings.FieldsFunc(m[1], func(r rune) bool { return strings.ContainsRune(" \t\"'", r) })...)
			}
		}
	}
	return names
}
