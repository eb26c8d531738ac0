package record

import (
	"fmt"
	pathpkg "path"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// Tie says that two units need one machine.
type Tie struct {
	Unit  string `json:"unit"`
	Other string `json:"other"`
	// Key and Value are the setting of Unit that makes the tie, such as Network=app.network.
	Key   string   `json:"key"`
	Value string   `json:"value"`
	State TieState `json:"state"`
	// Reason says why the tie does not hold.
	Reason string `json:"reason,omitempty"`
}

// TieState says whether the units of a Tie share a machine.
type TieState string

// The states of a tie.
const (
	TieHolds     TieState = "holds"
	TieOverruled TieState = "overruled" // a rule of the files keeps the units apart
	TieLegacy    TieState = "legacy"    // a version without ties has placed them apart, and they stay there
	TieBroken    TieState = "broken"    // their data or a lack of room keeps them apart, or a rule parts a Compose service from its depends_on
)

// String describes the tie.
func (t Tie) String() string {
	text := fmt.Sprintf("%s and %s need one machine because of %s=%s", t.Unit, t.Other, t.Key, t.Value)
	if t.State != TieHolds {
		text += ", but " + t.Reason
	}
	return text
}

// Advice says how to loosen the tie.
func (t Tie) Advice() string {
	switch {
	case t.Key == "Unit":
		return "systemd starts only a unit of the same machine"
	case unit.Link{Key: t.Key}.IsRequired():
		return fmt.Sprintf("to let them run apart, replace %s= by Wants= in %s", t.Key, t.Unit)
	case t.Key == "Network" && pathpkg.Ext(t.Value) == ".network":
		return fmt.Sprintf("to let them run apart, set Driver=overlay in %s; if they need not reach each other, add Untie=%[1]s to [X-Fleet] of %s", t.Value, t.Unit)
	case strings.Contains(t.Value, " "):
		t.Value = t.Other
	}
	return fmt.Sprintf("to let them run apart, add Untie=%s to [X-Fleet] of %s", t.Value, t.Unit)
}
