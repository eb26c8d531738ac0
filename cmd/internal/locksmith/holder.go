package locksmith

import (
	"slices"

	"github.com/strakeproject/strake/schedule/record"
)

// findHolder returns the holder of a reboot slot that a user means: the text itself, unless it is only the
// name of a holder. The keys of names are holders. It fails if several holders have that name.
//
// The start of an ID does not count. A holder may be any text, so a repeated unlock of the holder "a"
// would release the slot of a machine.
func findHolder(names record.Names, holders []string, text string) (string, error) {
	named := record.Names{}
	for _, holder := range holders {
		if text != "" && names[holder].Name == text {
			named[holder] = record.NamedMachine{Name: text}
		}
	}
	if len(named) == 0 || slices.Contains(holders, text) {
		return text, nil
	}
	return named.Find(text)
}
