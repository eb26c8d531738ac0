package stored

import (
	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/unit"
)

// PossibleData returns the volumes that a unit would write if it had Pin=first.
func PossibleData(name string, f *unit.File) []unit.Volume { return friend.Of(f).PossibleData(name, f) }

// IsSystemFolder reports whether a path has the programs, logs or caches of a machine.
func IsSystemFolder(path string) bool { return friend.Of(new(unit.File)).IsSystemFolder(path) }
