package twin

import (
	"strings"

	"github.com/strakeproject/strake/unit"
)

// StandIn returns the name of the twin that serves while a container is replaced:
// web@stand-in.container for web.container, and web@1.stand-in.container for web@1.container.
func StandIn(name string) string {
	if unit.Name(name).Instance() != "" {
		return unit.Name(name).Stem() + ".stand-in.container"
	}
	return unit.Name(name).Stem() + "@stand-in.container"
}

// Original reverses StandIn. It returns any other name unchanged.
func Original(name string) string {
	for _, mark := range []string{"@stand-in.container", ".stand-in.container"} {
		if stem, ok := strings.CutSuffix(name, mark); ok && StandIn(stem+".container") == name {
			return stem + ".container"
		}
	}
	return name
}

// IsStandIn reports whether a name is from StandIn.
func IsStandIn(name string) bool { return Original(name) != name }
