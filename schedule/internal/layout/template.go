package layout

import (
	"slices"

	"github.com/strakeproject/strake/unit"
)

// scaleSection has the number of instances of a template. Only package deploy writes it.
const scaleSection = "X-Scale"

func IsScaleOption(o unit.Option) bool { return o.Section == scaleSection }

// ContentOf returns a file without the sections that scaling and a pull have added.
func ContentOf(f *unit.File) []unit.Option {
	return slices.DeleteFunc(f.WithImages(nil).Options(), IsScaleOption)
}

func HaveSameContent(a, b *unit.File) bool { return slices.Equal(ContentOf(a), ContentOf(b)) }
