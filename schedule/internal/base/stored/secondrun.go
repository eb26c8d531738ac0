package stored

import "github.com/strakeproject/strake/unit"

// SecondRun is the second copy of a unit during a move that starts first. The machine runs it as if the unit
// were scheduled there, but does not report it as launched. On the unit's own machine it is a stand-in, see package standin.
type SecondRun struct {
	Machine string
	// Hash is the file of the copy. In a rollout it differs from the file of the unit.
	Hash unit.Hash
	// IsBeside is true for a stand-in. Beside is then set, once the cache has read the file with Hash.
	IsBeside bool
	Beside   *StandIn
	// Ports are its dynamic ports. SetSecondRun does not store them: call SetPorts first.
	Ports []uint16
}

// StandIn is what package standin derives from the new file of a unit, which has Hash.
type StandIn struct {
	Hash       unit.Hash
	File       *unit.File
	Options    unit.Options
	Profile    unit.Profile
	Provenance Provenance
}

// IsOn reports whether there is a second run that runs under the name of its unit, and it is on the machine.
func (g *SecondRun) IsOn(machine string) bool { return g != nil && !g.IsBeside && g.Machine == machine }

// Supply says whether a machine has the images and paths of a unit, see [unit.Containers]. The machine of the
// unit writes one before it loads the unit. The engine asks a second machine with the zero value, so that a
// fail-over needs no registry. A machine keeps its Supply up to date until the engine removes it.
type Supply struct {
	// Hash is the file that the machine has looked at.
	Hash string `json:"hash,omitempty"`
	// Lacks is the reason why the machine cannot start the unit, or "".
	Lacks string `json:"lacks,omitempty"`
	// Stays is true if the unit must not leave for that reason, because its group has run on the machine.
	Stays bool `json:"stays,omitempty"`
}
