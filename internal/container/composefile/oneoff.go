package composefile

import (
	"crypto/rand"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"
)

// OneOffStem returns a new name, without its suffix, for the unit of "fleetctl run".
func OneOffStem(service string) string { return service + "-run-" + strings.ToLower(rand.Text()[:8]) }

var oneOffName = lazy.Regexp(`-run-[a-z2-7]{8}\.container$`)

// MayBeOneOff reports whether the name of a unit could be from OneOffStem.
func MayBeOneOff(name string) bool { return oneOffName().MatchString(name) }

// ServiceOfOneOff returns the name of the unit from which a one-off unit was made.
func ServiceOfOneOff(name string) string { return oneOffName().ReplaceAllString(name, ".container") }
