package layout

import (
	"slices"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// scaleSection has the number of instances of a template. Only package deploy writes it.
const scaleSection = "X-Scale"

func IsScaleOption(o unit.Option) bool { return o.Section == scaleSection }

// ContentOf returns a file without the sections that scaling, a pull and an overwrite have added.
func ContentOf(f *unit.File) []unit.Option {
	return slices.DeleteFunc(f.WithImages(nil).WithOverwrite(false).Options(), IsScaleOption)
}

func HaveSameContent(a, b *unit.File) bool { return slices.Equal(ContentOf(a), ContentOf(b)) }

// FewReplicas returns the units with at most two replicas of each Compose service. The others have the same rules, and
// a comparison of all pairs would take the square of their number.
func FewReplicas(units []record.Unit) []record.Unit {
	return slices.DeleteFunc(slices.Clone(units), func(u record.Unit) bool {
		return u.File.Value(composefile.Section, "Replica") != "" && unit.Name(u.Name).Instance() != "2"
	})
}
