package twin

import (
	"path"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// The marks in the names of twins.
const (
	standInMark = "stand-in"
	slotAMark   = "slot-a"
	slotBMark   = "slot-b"
)

// StandIn returns the name of the next version of a container while both run:
// web@stand-in.container for web.container, and web@1.stand-in.container for web@1.container.
func StandIn(name string) string { return marked(name, standInMark) }

// IsStandIn reports whether a name is from StandIn.
func IsStandIn(name string) bool { return name == StandIn(Original(name)) }

// Slots returns the two names under which a machine runs the stand-ins of a container in turn, such as
// web@slot-a.container. The run keeps that name when it becomes the run of the unit.
func Slots(name string) [2]string { return [2]string{marked(name, slotAMark), marked(name, slotBMark)} }

// Original reverses StandIn and Slots, also for the name of their service. It returns any other name unchanged.
func Original(name string) string {
	suffix := path.Ext(name)
	if suffix != ".container" && suffix != ".service" {
		return name
	}
	for _, mark := range []string{standInMark, slotAMark, slotBMark} {
		stem, isMarked := strings.CutSuffix(name, mark+suffix)
		if !isMarked || stem == "" {
			continue
		}
		if original := stem[:len(stem)-1] + suffix; marked(original, mark) == name {
			return original
		}
	}
	return name
}

func marked(name, mark string) string {
	separator := "@"
	if unit.Name(name).Instance() != "" {
		separator = "."
	}
	return unit.Name(name).Stem() + separator + mark + path.Ext(name)
}

// StandInContainer returns the name in Podman for the stand-in of a container with the given name there.
func StandInContainer(container string) string { return container + "-" + standInMark }

// WithoutRoutes is an edit for File. It removes the options that name ports of the machine.
func WithoutRoutes(options []unit.Option) []unit.Option {
	return slices.DeleteFunc(options, func(o unit.Option) bool {
		return o.Section == "X-Fleet" && slices.Contains([]string{"Host", "Expose", "Ports"}, o.Name)
	})
}
