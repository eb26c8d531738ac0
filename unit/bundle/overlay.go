package bundle

import (
	"errors"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// checkOverlay returns the settings that Driver=overlay refuses, with file and line. It adds the
// warnings to the Sources.
func (b *bundler) checkOverlay() (err error) {
	for _, p := range b.bundle().OverlayProblems() {
		s, line := b.locate(p)
		warning := unit.Warning{Key: p.Key, Line: line, Text: p.Text}
		switch {
		case p.IsImplied:
			b.aliasWarnings = append(b.aliasWarnings, aliasWarning{warning, s, p.Value})
		case !p.IsError:
			s.Warnings = append(slices.Clip(s.Warnings), warning)
		case err == nil:
			err = faultAt(s.Path, line, errors.New(p.Text))
		}
	}
	return err
}

// locate returns the file or drop-in with the setting of a problem, and its line or 0.
func (b *bundler) locate(p podman.Problem) (_ *Source, line int) {
	files := []string{p.Part, unit.Name(p.Part).Template()}
	for _, s := range b.dropInsOf(p.Part) {
		files = append(files, s.Name)
	}
	for _, key := range []string{p.Key, "Network", "PodmanArgs"} {
		for i, s := range b.Sources {
			for j, o := range s.File.Options() {
				if slices.Contains(files, s.Name) && o.Name == key && strings.Contains(o.Value, p.Value) {
					return &b.Sources[i], s.File.Line(j)
				}
			}
		}
	}
	return &b.Sources[max(0, slices.IndexFunc(b.Sources, func(s Source) bool { return s.Name == p.Part }))], 0
}
