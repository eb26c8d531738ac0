package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Up to fewUnits, a command sends its requests one after the other. Beyond that they overlap, so that the
// store can batch them.
const fewUnits = 8

// forAll calls a function for each name, and begins no further call after an error. It returns the results
// up to the first name that has failed, including that one.
func forAll[T any](names []string, overlap bool, do func(name string) (T, error)) ([]T, error) {
	var calls errgroup.Group
	if calls.SetLimit(1); overlap && len(names) > fewUnits {
		calls.SetLimit(16)
	}
	results, errs := make([]T, len(names)), make([]error, len(names))
	var failed atomic.Int64 // index of a failure, plus 1
	for i, name := range names {
		calls.Go(func() error {
			if f := failed.Load(); f == 0 || int64(i) < f {
				if results[i], errs[i] = do(name); errs[i] != nil {
					failed.Store(int64(i) + 1)
				}
			}
			return nil
		})
	}
	_ = calls.Wait() // the errors are in errs
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return results[:i+1], errs[i]
	}
	return results, nil
}

// UploadAll calls [Upload] for each path. After an error, the last result belongs to the path that has
// failed. In a long list without o.Replace, some later units may be stored, too.
func UploadAll(ctx context.Context, c *api.Client, paths []string, o UploadOptions) ([]Uploaded, error) {
	names := map[string]bool{}
	for _, path := range paths {
		names[parseUnitArg(path).name] = true
	}
	// The order matters for a name that is given twice, and for a template before its instances.
	overlap := len(o.Replace) == 0 && len(names) == len(paths) && !slices.ContainsFunc(paths, func(path string) bool {
		return names[unit.Name(parseUnitArg(path).name).Template()]
	})
	read := func() (cluster, error) { return readCluster(ctx, c) }
	if overlap { // no upload changes the images that another one takes
		read = sync.OnceValues(read)
	}
	uploadOne := func(path string) (Uploaded, error) { return upload(ctx, c, path, o, read) }
	if slices.Contains(o.Replace, record.Launched) {
		return uploadTogether(ctx, c, paths, uploadOne)
	}
	return forAll(paths, overlap, uploadOne)
}

// uploadTogether lets the rollouts begin when all are requested. Otherwise the first instance could fail before the
// request for a later one, which would then get the bad file, too.
func uploadTogether(ctx context.Context, c *api.Client, paths []string, uploadOne func(path string) (Uploaded, error)) (results []Uploaded, err error) {
	var names []string
	for _, path := range paths {
		names = append(names, parseUnitArg(path).name)
	}
	err = c.Together(ctx, names, func() (err error) {
		results, err = forAll(paths, false, uploadOne)
		return err
	})
	if err != nil && len(results) == 0 {
		results = []Uploaded{{Name: names[0]}}
	}
	return results, err
}

// SetDesiredState changes the desired state of units, and returns them as they were before. A unit that is
// launched already starts again where it has stopped or failed. After an error, the result has the units
// before the one that has failed. In a long list, some later units may be changed, too.
func SetDesiredState(ctx context.Context, c *api.Client, names []string, desired record.State) ([]api.Unit, error) {
	before, err := forAll(names, true, func(name string) (api.Unit, error) {
		switch u, err := c.Unit(ctx, name); {
		case errors.Is(err, recordstore.ErrUnitNotFound):
			return u, errkind.NotFound(fmt.Errorf("unable to find unit %s", name))
		case err != nil:
			return u, fmt.Errorf("error retrieving Unit(%s) from Registry: %w", name, err)
		case u.DesiredState != desired:
			return u, c.SetDesiredState(ctx, name, desired)
		case desired == record.Launched:
			return u, c.RequestStart(ctx, name)
		default:
			return u, nil
		}
	})
	if err != nil {
		before = before[:len(before)-1]
	}
	return before, err
}

// Launch is SetDesiredState for units that must start at the same time, see [api.Client.Together].
func Launch(ctx context.Context, c *api.Client, names []string) (before []api.Unit, err error) {
	err = c.Together(ctx, names, func() (err error) {
		before, err = SetDesiredState(ctx, c, names, record.Launched)
		return err
	})
	return before, err
}

// WaitForMost waits until only a few of the units lack an actual state, or none has reached it for two
// seconds. Call it before [WaitForState] for each of many units: each of those waits ends with a read of the
// whole cluster. It leaves all errors to that function.
func WaitForMost(ctx context.Context, c *api.Client, names []string, state record.State) {
	if len(names) <= fewUnits {
		return
	}
	left, progress := len(names), time.Now()
	_ = c.WaitForStatus(ctx, time.Nanosecond, func(s api.Status) bool {
		lacking := slices.DeleteFunc(slices.Clone(names), func(name string) bool { u, ok := s.Units[name]; return !ok || u.ActualState == state })
		if len(lacking) < left {
			left, progress = len(lacking), time.Now()
		}
		return left <= fewUnits || time.Since(progress) > 2*time.Second
	})
}
