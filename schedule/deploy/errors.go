package deploy

import (
	"errors"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// asError returns the warning as a [*unit.FileError] with the same text.
func (w Warning) asError() error { return w.wrap(errors.New(w.Text)) }

// errorf returns a [*unit.FileError] at the place of the warning. The format is for [flagtext.Errorf].
func (w Warning) errorf(format string, args ...any) error {
	return w.wrap(flagtext.Errorf(format, args...))
}

// wrap returns a [*unit.FileError] at the place of the warning.
func (w Warning) wrap(reason error) error {
	return &unit.FileError{File: w.File, Line: w.Line, Err: w.prefix(reason)}
}

// prefix puts the place of the warning before an error that is no fault of the file.
func (w Warning) prefix(reason error) error {
	w.Text = ""
	return fmt.Errorf("%s%w", w, reason)
}

// faultIn returns a [*unit.FileError] for a file. It finds the line of an invalid option, whose text may lack it.
func faultIn(s bundle.Source, reason error) error {
	fault := &unit.FileError{File: s.Path, Err: Warning{File: s.Path}.prefix(reason)}
	if invalid, ok := errors.AsType[*unit.OptionError](reason); ok {
		fault.Line = invalid.Line
		at := slices.IndexFunc(s.File.Options(), func(o unit.Option) bool { return o.Name == invalid.Key })
		if fault.Line == 0 && at >= 0 {
			fault.Line = s.File.Line(at)
		}
	}
	return fault
}

// generatedFS is a folder with files that package compose has generated.
type generatedFS interface {
	Origin(file string, line int) (string, int)
}

// locateFaults moves each [*unit.FileError] in err from a generated file to the file that the user has written.
// dir may be nil.
func locateFaults(dir generatedFS, err error) error {
	if dir == nil {
		return err
	}
	for _, fault := range unit.FileErrors(err) {
		fault.File, fault.Line = dir.Origin(fault.File, fault.Line)
	}
	return err
}

// requestError is a failed request with the text of reasonOf.
type requestError struct{ err error }

func (e requestError) Error() string { return reasonOf(e.err) }
func (e requestError) Unwrap() error { return e.err }
