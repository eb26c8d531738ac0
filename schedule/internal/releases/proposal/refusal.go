package proposal

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// These are parts of a format for flagtext.Errorf.
const (
	setName     = "{set PlanOptions.Application to|add --name}"
	setTakeOver = "{set PlanOptions.TakeOver|add --take-over}"
)

// Place is a line of a unit: the first one that sets one of the keys to a value that contains Value. Only the sender
// has the files as their author wrote them, and so their line numbers.
type Place struct {
	// Unit is empty for a matter of the whole proposal.
	Unit  string
	Keys  []string
	Value string
}

func lineOf(u record.Unit, key, value string) Place {
	return Place{Unit: u.Name, Keys: []string{key}, Value: value}
}

// LineIn returns the number of the line in a file, or 0. A value may have a specifier or another spelling there, so
// isExact can be false, which takes the first line of a key.
func (at Place) LineIn(f *unit.File, isExact bool) int {
	options := f.Options()
	for _, key := range at.Keys {
		i := slices.IndexFunc(options, func(o unit.Option) bool { return o.Name == key && (!isExact || strings.Contains(o.Value, at.Value)) })
		if i >= 0 {
			return f.Line(i)
		}
	}
	return 0
}

// Note is something that the sender should know, and that does not stop the change.
type Note struct {
	Place
	Text string
}

// Refusal is a reason against a proposal.
type Refusal struct {
	Place
	// Reason says what is wrong. Advice names the way on. It is nil if the Reason does that.
	Reason string
	Advice error
	// Rival is the unit that has what the proposal wants, or "".
	Rival string

	isConflict bool
	line       int // in the proposed file; 0 if that has no line numbers
}

// Error names the unit, the reason and the way on.
func (r *Refusal) Error() string {
	switch {
	case r.Unit == "":
		return r.Unwrap().Error()
	case r.line > 0:
		return fmt.Sprintf("%s: line %d: %v", r.Unit, r.line, r.Unwrap())
	}
	return fmt.Sprintf("%s: %v", r.Unit, r.Unwrap())
}

// Unwrap returns the refusal without its unit. It matches errkind.ErrConflict if something has another owner.
func (r *Refusal) Unwrap() error {
	err := errors.New(r.Reason)
	if r.Advice != nil {
		err = fmt.Errorf("%s: %w", r.Reason, r.Advice)
	}
	if r.isConflict {
		return errkind.Conflict(err)
	}
	return err
}

func joinRefusals(all []*Refusal, proposed []record.Unit) error {
	byName := release.ByName(proposed)
	var errs []error
	for _, r := range all {
		f := byName[r.Unit].File
		r.line = cmp.Or(r.LineIn(f, true), r.LineIn(f, false))
		errs = append(errs, r)
	}
	return errors.Join(errs...)
}

// Refusals returns the refusals in an error of Admit.
func Refusals(err error) (all []*Refusal) {
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return nil
	}
	for _, part := range joined.Unwrap() {
		if r, ok := errors.AsType[*Refusal](part); ok {
			all = append(all, r)
		}
	}
	return all
}

func (o *outcome) refuse(at Place, format string, args ...any) {
	o.refusals = append(o.refusals, &Refusal{Place: at, Reason: fmt.Sprintf(format, args...)})
}

// refuseClaim refuses a thing that has another owner. The format of the advice is for flagtext.Errorf.
func (o *outcome) refuseClaim(at Place, rival, reason, advice string, args ...any) {
	o.refusals = append(o.refusals, &Refusal{Place: at, Reason: reason, Advice: flagtext.Errorf(advice, args...), Rival: rival, isConflict: true})
}

func (o *outcome) note(at Place, format string, args ...any) {
	o.notes = append(o.notes, Note{at, fmt.Sprintf(format, args...)})
}

// describe names a unit, with its application unless that is the one of the reader.
func describe(u record.Unit, reader record.ApplicationName) string {
	if u.Application == "" || u.Application == reader {
		return u.Name
	}
	return u.Name + " of the application " + string(u.Application)
}

// describeSender names the application of a proposal.
func (o *outcome) describeSender() string {
	if o.Application == "" {
		return "this folder"
	}
	return "the application " + string(o.Application)
}
