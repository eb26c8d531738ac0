package recordstore

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// takeBackTemplate gives a template the file to which an undo has returned its last instance. Otherwise a new
// instance would get the undone file. The template keeps its number of instances. A retry is safe.
func (r *Registry) takeBackTemplate(ctx context.Context, undo record.Rollout) error {
	if unit.Name(undo.Unit).Instance() == "" || undo.Old == undo.New {
		return nil
	}
	all, err := r.Units(ctx)
	if err != nil {
		return err
	}
	name := unit.Name(undo.Unit).Template()
	i := slices.IndexFunc(all, func(u record.Unit) bool { return u.Name == name })
	if i < 0 || !isLastToReturn(undo, all[i], all) {
		return nil
	}
	template := all[i]
	undone, err := r.File(ctx, undo.Old)
	if err != nil {
		return about("unit "+undo.Unit, err)
	}
	if !layout.HaveSameContent(template.File, undone) {
		return nil
	}
	restored, err := r.File(ctx, undo.New)
	if err != nil {
		return about("unit "+undo.Unit, err)
	}
	err = r.swapTemplate(ctx, template, withBuiltImages(restored, undone, template.File))
	if _, isInvalid := errors.AsType[*record.InvalidError](err); isInvalid { // a retry would hold up the undo for ever
		r.log.Warn("template keeps its file after an undo", "unit", name, "err", err)
		return nil
	}
	return err
}

// isLastToReturn reports whether no other instance runs the file of the template, or may still go back to it.
func isLastToReturn(undo record.Rollout, template record.Unit, all []record.Unit) bool {
	for _, u := range all {
		switch {
		case u.Name == undo.Unit || !layout.AreSiblings(u.Name, undo.Unit):
		case u.DesiredState != record.Launched:
		case u.RollingOut():
			return false
		case u.Hash != undo.New && layout.HaveSameContent(u.File, template.File):
			return false
		}
	}
	return true
}

// withBuiltImages returns the restored file without its pulled and loaded images. Only instances name those: in a
// template they would outlast the next pull.
func withBuiltImages(restored, undone, template *unit.File) *unit.File {
	images := restored.Images()
	for name, image := range images {
		_, isInTemplate := template.Images()[name]
		_, isInUndone := undone.Images()[name]
		isOnlyInInstances := isInUndone && !isInTemplate
		if !image.IsOwn() || isOnlyInInstances {
			delete(images, name)
		}
	}
	return restored.WithImages(images)
}

// swapTemplate gives a template the file of an instance, with the template's own number of instances.
func (r *Registry) swapTemplate(ctx context.Context, template record.Unit, f *unit.File) error {
	options := slices.DeleteFunc(f.Options(), layout.IsScaleOption)
	for _, o := range template.File.Options() {
		if layout.IsScaleOption(o) {
			options = append(options, o)
		}
	}
	next, err := unit.NewFile(options)
	if err != nil {
		return &record.InvalidError{Err: err}
	}
	if _, err := r.writeFile(ctx, template.Name, next, record.Inactive); err != nil {
		return err
	}
	return r.SwapFile(ctx, template.Name, template.Hash, next.Hash())
}
