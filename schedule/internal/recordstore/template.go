package recordstore

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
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
	previous, err := r.storeTemplate(ctx, template, restored, undone)
	if err == nil {
		err = r.SwapFile(ctx, template.Name, template.Hash, previous)
	}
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

// storeTemplate stores the restored file of an instance as a file of its template, with the template's own number of
// instances.
func (r *Registry) storeTemplate(ctx context.Context, template record.Unit, restored, undone *unit.File) (unit.Hash, error) {
	options := slices.DeleteFunc(withBuiltImages(restored, undone, template.File).Options(), layout.IsScaleOption)
	for _, o := range template.File.Options() {
		if layout.IsScaleOption(o) {
			options = append(options, o)
		}
	}
	next, err := unit.NewFile(options)
	if err != nil {
		return unit.Hash{}, &record.InvalidError{Err: err}
	}
	_, err = r.writeFile(ctx, template.Name, next, record.Inactive)
	return next.Hash(), err
}

// undoTemplates is takeBackTemplate for the content of a point without a release, which has only the instances.
func (r *Registry) undoTemplates(ctx context.Context, c release.Content, cluster []record.Unit) error {
	byName := release.ByName(cluster)
	for i, m := range c.Units {
		if !unit.Name(m.Name).IsTemplate() {
			continue
		}
		at := slices.IndexFunc(c.Units, func(o release.Member) bool {
			now := byName[o.Name]
			isInstance := o.Name != m.Name && unit.Name(o.Name).Template() == m.Name
			goesBack := now.File != nil && now.Hash.String() != o.Hash
			return isInstance && goesBack && layout.HaveSameContent(now.File, byName[m.Name].File)
		})
		if at < 0 {
			continue
		}
		restored, err := r.UnitsOf(ctx, "", release.Content{Units: c.Units[at : at+1]})
		if err != nil {
			return err
		}
		previous, err := r.storeTemplate(ctx, byName[m.Name], restored[0].File, byName[restored[0].Name].File)
		if err != nil {
			return err
		}
		c.Units[i].Hash = previous.String()
	}
	return nil
}
