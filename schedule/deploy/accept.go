package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// AcceptOptions change AcceptVolume. The zero value is valid.
type AcceptOptions struct {
	// StartEmpty also accepts a volume without files.
	StartEmpty bool
}

// OtherData is a volume whose accepted files are other data than its record had, such as an old copy.
type OtherData struct {
	Volume string
	// Reason completes a sentence about the volume: "is an old copy".
	Reason string
}

// String returns that sentence.
func (d OtherData) String() string { return "volume " + d.Volume + " " + d.Reason }

// AcceptVolume declares the files on the machine with the ID to to be the data of a record, see
// [api.Client.AcceptVolume]. It fails with [ErrEmptyStart] if the units would then start on an empty volume, as
// when its disk is not mounted. On another machine, they wait for a volume that is missing, so an import can follow.
func AcceptVolume(ctx context.Context, c *api.Client, v record.Volume, to string, o AcceptOptions) ([]OtherData, error) {
	if !o.StartEmpty {
		if err := checkHasFiles(ctx, c, v, to); err != nil {
			return nil, err
		}
	}
	others, err := findOtherData(ctx, c, v, to) // the agent replaces the marks after the accept
	if err != nil {
		return nil, err
	}
	if err := c.AcceptVolume(ctx, v.Name, v.Machine, to); err != nil {
		return nil, err
	}
	if to == v.Machine || len(others) == 0 {
		return others, nil
	}
	records, err := c.Volumes(ctx)
	if err != nil {
		return others, fmt.Errorf("the volume is accepted, but the list of volumes fails: %w", err)
	}
	return slices.DeleteFunc(others, func(f OtherData) bool {
		hasStayed := func(r record.Volume) bool { return r.Name == f.Volume && r.Machine == v.Machine && !r.Forgotten }
		return slices.ContainsFunc(records, hasStayed)
	}), nil
}

// findOtherData compares the files on a machine with the records that an accept may give to it.
func findOtherData(ctx context.Context, c *api.Client, v record.Volume, machine string) (others []OtherData, _ error) {
	records := []record.Volume{v}
	if machine != v.Machine {
		all, err := c.Volumes(ctx)
		if err != nil {
			return nil, fmt.Errorf("list volumes: %w", err)
		}
		records = slices.DeleteFunc(all, func(r record.Volume) bool { return r.Machine != v.Machine || r.Forgotten })
	}
	for _, r := range records {
		files, hasPlace := r.Place()
		if !hasPlace {
			continue
		}
		answers := map[string]unit.VolumePresence{}
		err := askMachine(ctx, c, machine, []string{placeOf(files)}, answers)
		if errors.Is(err, errors.ErrUnsupported) {
			return nil, nil
		}
		if err != nil {
			unknown := OtherData{Volume: v.Name}
			unknown.Reason = "may be an old copy: the machine does not tell (" + reasonOf(err) + ")"
			return append(others, unknown), nil
		}
		difference := epoch.Compare(r.Epoch, answers[placeOf(files)].Mark, true)
		if difference.Code == code.DataMoved || difference.Code == code.DataReplaced {
			others = append(others, OtherData{Volume: r.Name, Reason: difference.Reason})
		}
	}
	return others, nil
}

func checkHasFiles(ctx context.Context, c *api.Client, v record.Volume, machine string) error {
	groups, err := c.VolumeGroups(ctx)
	if err != nil {
		return fmt.Errorf("list volumes: %w", err)
	}
	files, hasPlace := v.Place()
	isPooled := machine == v.Machine && groups.Of(v.Name, machine).ID != ""
	if !hasPlace || isPooled { // the server says why it refuses them
		return nil
	}
	answers := map[string]unit.VolumePresence{}
	err = askMachine(ctx, c, machine, []string{placeOf(files)}, answers)
	answer := answers[placeOf(files)]
	switch name := c.MachineName(ctx, machine); {
	case errors.Is(err, errors.ErrUnsupported):
	case err != nil:
		return fmt.Errorf("%s does not tell whether it has files in %s (%s): try again later; %w", name, v.Name, reasonOf(err), ErrEmptyStart)
	case answer.IsEmpty, !answer.Exists && machine == v.Machine:
		return fmt.Errorf("%s has no files in %s: mount its disk, or put the data back; %w", name, v.Name, ErrEmptyStart)
	}
	return nil
}
