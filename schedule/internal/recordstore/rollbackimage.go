package recordstore

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// ImageCheck returns a *unit.LackError if the cluster cannot get one of the images of a unit.
type ImageCheck func(ctx context.Context, u unit.Unit, images unit.Images) error

// checkImages refuses a rollback whose steps need an image that is nowhere. The rollout of that unit would notice it, too,
// but other units and the data may have gone back by then.
func (w *wayBack) checkImages(ctx context.Context, steps []record.Step, check ImageCheck) error {
	loads := map[string]bool{}
	for _, s := range steps {
		loads[s.Unit] = slices.Contains([]record.Verb{record.Load, record.Start, record.Replace}, s.Verb)
	}
	isChecked := map[unit.Hash]bool{} // instances share their images
	for _, v := range w.target {
		if check == nil || !loads[v.Name] || isChecked[v.Hash] {
			continue
		}
		isChecked[v.Hash] = true
		err := check(ctx, unit.Unit{Name: v.Name, File: v.File}, v.Images)
		if lack, isLack := errors.AsType[*unit.LackError](err); isLack {
			return invalid.Errorf("%s cannot go back, so nothing has changed: %s. Choose another release, or apply the folder of this one", v.Name, lack.Reason)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
