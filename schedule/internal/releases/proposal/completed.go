package proposal

import (
	"slices"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/unit"
)

// This file reads and writes the [composefile.Completion] of a unit file.

// CompletionOf returns the completion of a file, which may be nil.
func CompletionOf(f *unit.File) composefile.Completion { return composefile.ReadCompletion(f.Values) }

// WithCompletion returns the file with another completion. The pinned images stay last, so that the order of the two
// additions does not change the hash.
func WithCompletion(f *unit.File, c composefile.Completion) *unit.File {
	isCompletion := func(o unit.Option) bool { return o.Section == composefile.CompletionSection }
	var added []unit.Option
	c.Write(func(key, value string) {
		added = append(added, unit.Option{Section: composefile.CompletionSection, Name: key, Value: value})
	})
	if added == nil && !slices.ContainsFunc(f.Options(), isCompletion) {
		return f
	}
	completed, err := unit.NewFile(append(slices.DeleteFunc(f.WithImages(nil).Options(), isCompletion), added...))
	if err != nil {
		panic("completion: a quoted path is no valid value: " + err.Error())
	}
	return completed.WithImages(f.Images())
}

// WithoutCompletion returns a stored file as its folder has it: without a completion, pinned images and an overwrite.
func WithoutCompletion(f *unit.File) *unit.File {
	return WithCompletion(f.WithImages(nil).WithOverwrite(false), composefile.Completion{})
}

// WithVolumes returns the file with other [composefile.Completion.Volumes].
func WithVolumes(f *unit.File, targets []string) *unit.File {
	c := CompletionOf(f)
	c.Volumes = targets
	return WithCompletion(f, c)
}
