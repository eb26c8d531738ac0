package deploy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/infolder"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/internal/releases/unittext"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// UploadOptions control Upload. The zero value replaces no unit.
type UploadOptions struct {
	// Replace lists the desired states in which a unit may be replaced.
	Replace []record.State
	// StartEmpty is that of [PlanOptions].
	StartEmpty bool
}

// Uploaded is the result of Upload.
type Uploaded struct {
	Name         string
	Outcome      Outcome
	Previous     record.State // desired state of a unit that existed
	Dir          fs.FS        // folder of the local file, if there is one
	FromTemplate bool         // the local file is the unit's template
	Warnings     []Warning    // about a file that was sent, even if the cluster has refused it
}

// Outcome says what Upload has done.
type Outcome string

// The outcomes. Only the first two change the cluster.
const (
	Stored     Outcome = "stored"      // the unit is new or replaced, and inactive
	RollingOut Outcome = "rolling out" // a launched unit gets the new file, see WaitForRollouts
	Same       Outcome = "same"        // the unit has this file already
	Differs    Outcome = "differs"     // the unit has another file, and may not be replaced
	NoFile     Outcome = "no file"     // the unit exists, and has no local file
)

// Upload stores one unit without starting it, as "fleetctl submit" does. The path "dir/hello" means
// the unit hello.service. It looks for the file of a unit in this order:
//
//  1. the registry: a unit that exists stays as it is, unless o.Replace has its state
//  2. the local unit file
//  3. for an instance: its template in the registry
//  4. for an instance: the local file of its template
//
// Like [NewPlan], it looks for the data of new volumes on all machines. It also does so for a stored unit that is inactive.
func Upload(ctx context.Context, c *api.Client, path string, o UploadOptions) (Uploaded, error) {
	return upload(ctx, c, path, o, func() (cluster, error) { return readCluster(ctx, c) })
}

func upload(ctx context.Context, c *api.Client, path string, o UploadOptions, siblings func() (cluster, error)) (Uploaded, error) {
	ua := parseUnitArg(path)
	u := uploader{api: c, siblings: siblings, replaceable: o.Replace, startEmpty: o.StartEmpty, Uploaded: Uploaded{Name: ua.name}}
	if err := unit.CheckName(ua.name); err != nil {
		return u.Uploaded, err
	}
	u.Dir, u.dirErr = quadletDir(filepath.Dir(ua.path))
	existing, err := c.Unit(ctx, ua.name)
	switch {
	case errors.Is(err, recordstore.ErrUnitNotFound):
		u.Outcome, err = Stored, u.create(ctx, ua)
	case err != nil:
		err = fmt.Errorf("error retrieving Unit(%s) from Registry: %w", ua.name, err)
	default:
		u.Previous = existing.DesiredState
		u.Outcome, err = u.replaceIfDifferent(ctx, ua, existing)
		isKept := err == nil && u.Outcome != Stored && u.Outcome != RollingOut
		if isKept && existing.DesiredState == record.Inactive && existing.HiddenHash == "" { // only an admin may ask the machines
			f, _ := existing.File() // replaceIfDifferent has checked it
			err = u.findData(ctx, ua.name, localFile{File: f})
		}
	}
	if err != nil {
		u.Outcome = ""
	}
	return u.Uploaded, err
}

// HasFile reports whether [Upload] would find a file for a path, other than that of a stored unit with the name.
func HasFile(ctx context.Context, c *api.Client, path string) (bool, error) {
	ua := parseUnitArg(path)
	exists := func(path string) bool {
		_, err := os.Lstat(path)
		return !errors.Is(err, os.ErrNotExist) // Upload reports another error
	}
	template := unit.Name(ua.name).Template()
	switch {
	case unit.CheckName(ua.name) != nil:
		return false, nil
	case exists(ua.path):
		return true, nil
	case template == "":
		return false, nil
	case exists(filepath.Join(filepath.Dir(path), template)):
		return true, nil
	}
	_, err := c.Unit(ctx, template)
	if err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
		return false, fmt.Errorf("error retrieving Unit(%s) from Registry: %w", template, err)
	}
	return err == nil, nil
}

// unitArg is a parsed argument. For example, "dir/hello" means the unit hello.service and
// the unit file dir/hello.service.
type unitArg struct {
	name string
	path string // the file may not exist
}

func parseUnitArg(arg string) unitArg {
	name := unit.Mangle(filepath.Base(arg))
	return unitArg{name: name, path: filepath.Join(filepath.Dir(arg), name)}
}

// uploader has the state of Upload.
type uploader struct {
	Uploaded
	api         *api.Client
	siblings    func() (cluster, error) // reads the instances whose images a new one takes
	replaceable []record.State
	startEmpty  bool
	dirErr      error // why Dir is nil; it matters only if the local file is needed
}

// create uploads a unit that is not in the registry.
func (u *uploader) create(ctx context.Context, ua unitArg) error {
	template := unit.Name(ua.name).Template()
	if _, err := os.Stat(ua.path); errors.Is(err, os.ErrNotExist) && template != "" {
		switch existing, err := u.api.Unit(ctx, template); {
		case err == nil:
			return u.instantiate(ctx, ua, existing)
		case !errors.Is(err, recordstore.ErrUnitNotFound):
			return fmt.Errorf("error retrieving Unit(%s) from Registry: %w", template, err)
		}
	}
	f, err := u.read(ctx, ua)
	switch _, isOption := errors.AsType[*unit.OptionError](err); {
	case errors.Is(err, os.ErrNotExist) && template == "":
		return errkind.NotFound(fmt.Errorf("unable to find Unit(%s) in Registry or on filesystem", ua.name))
	case errors.Is(err, os.ErrNotExist):
		return errkind.NotFound(fmt.Errorf("failed getting Unit(%s) from template: unable to find template Unit(%s) in Registry or on filesystem", ua.name, template))
	case isOption:
		return err
	case err != nil:
		return fmt.Errorf("failed getting Unit(%s) from file: %w", ua.name, err)
	}
	return u.put(ctx, ua.name, f, record.Inactive)
}

// instantiate uploads an instance of a template in the registry.
func (u *uploader) instantiate(ctx context.Context, ua unitArg, template api.Unit) (err error) {
	var f localFile
	if f.File, err = template.File(); err != nil {
		return err
	}
	f.File = withScale(f.File, 0)
	if _, _, err := unitfile.Read(ua.name, f.File, unitfile.Estimate); err != nil {
		return err
	}
	if _, err := os.Stat(ua.path + ".d"); err == nil {
		f.warnings = []Warning{{File: ua.name + ".d", Text: "drop-ins are skipped for a template of the registry: run the command again with --replace"}}
	}
	return u.put(ctx, ua.name, f, record.Inactive)
}

// put uploads a unit. It records warnings about its options.
func (u *uploader) put(ctx context.Context, name string, f localFile, desired record.State) error {
	u.Warnings = f.warnings
	if u.Previous == "" && unit.Name(name).Instance() != "" && unit.ProfileOf(name, f.File).Images != nil {
		c, err := u.siblings()
		if err != nil {
			return err
		}
		f.File = c.version(name, f.File)
	}
	if err := u.findData(ctx, name, f); err != nil {
		return err
	}
	err := u.api.PutUnit(ctx, api.NewUnit(name, f.File, desired))
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code == http.StatusBadRequest {
		source := Unit{Entry: bundle.Entry{Unit: unit.Unit{Name: name, File: f.File}, Sources: f.sources}, DesiredState: desired}
		if faults := explainRefusal(ctx, u.api, source); faults != nil {
			return faults
		}
	}
	if err != nil {
		return fmt.Errorf("failed creating unit %s: %w", name, err)
	}
	return nil
}

// replaceIfDifferent compares a unit in the registry with its local file. If they differ, it
// replaces the unit if it may.
func (u *uploader) replaceIfDifferent(ctx context.Context, ua unitArg, existing api.Unit) (Outcome, error) {
	stored, err := existing.File()
	if err != nil {
		return "", err
	}
	local, err := u.read(ctx, ua)
	if err == nil && !slices.Contains(u.replaceable, existing.DesiredState) { // a new default is no change of the file
		local.File = proposal.WithoutNewDefaults(local.File, local.original, stored)
	}
	if existing.HiddenHash != "" && len(u.replaceable) == 0 { // the caller can compare only what it sees
		if err == nil && unittext.Hide(withScale(local.File, scaleOf(stored))).Hash() != proposal.WithoutCompletion(stored).Hash() {
			return Differs, nil
		}
		return NoFile, nil
	}
	if errors.Is(err, os.ErrNotExist) {
		return NoFile, nil
	}
	if err != nil {
		return "", err
	}
	local.File = withScale(local.File, scaleOf(stored))
	if proposal.WithoutCompletion(stored).Hash() == local.Hash() {
		local.File = stored
	} else if composefile.HasService(local.File) && composefile.HasService(stored) { // the volumes of its image stay mounted
		local.File = proposal.WithCompletion(local.File, proposal.CompletionOf(stored))
	}
	unfinished := false // then the stored file is the old one
	if len(u.replaceable) > 0 && existing.DesiredState == record.Launched {
		r, err := u.api.Rollout(ctx, ua.name)
		unfinished = err == nil && r.Unfinished()
	}
	switch {
	case local.Hash() == stored.Hash() && !unfinished:
		return Same, nil
	case !slices.Contains(u.replaceable, existing.DesiredState):
		return Differs, nil
	case existing.DesiredState == record.Launched:
		return RollingOut, u.put(ctx, ua.name, local, record.Launched)
	}
	return Stored, u.put(ctx, ua.name, local, record.Inactive)
}

// read reads the local file of a unit or of its template, with the files that belong to it.
func (u *uploader) read(ctx context.Context, ua unitArg) (f localFile, err error) {
	if u.dirErr != nil {
		return f, u.dirErr
	}
	var local Unit
	entry, err := bundle.ReadEntry(u.Dir, ua.name)
	if err == nil {
		local, f.warnings, err = completeEntry(ctx, u.api, u.Dir, entry)
	}
	if invalid, ok := errors.AsType[*unit.ParseError](err); ok && !unit.Name(ua.name).IsQuadlet() && u.hasSyntaxError(ua.name) {
		// Begin with the reason, as fleet 1.0 does: scripts match this text.
		return f, &unit.FileError{File: ua.name, Line: invalid.Line, Err: fmt.Errorf("%s (%s, line %d)", invalid.Reason, ua.path, invalid.Line)}
	}
	if invalid, ok := errors.AsType[*unit.OptionError](err); ok && invalid.Line == 0 {
		return f, &unit.FileError{File: ua.name, Err: invalid} // the text of fleet 1.0
	}
	if err != nil {
		return f, err
	}
	u.FromTemplate = local.Sources[0].Name != ua.name
	return localFile{local.File, entry.File, local.Sources, f.warnings}, nil
}

// hasSyntaxError reports whether a line of the unit's own file is invalid, and not of a drop-in or its template.
func (u *uploader) hasSyntaxError(name string) bool {
	text, _ := infolder.Read(u.Dir, name) // a missing file has no lines
	_, _, err := unit.Read(name, text)
	invalid, ok := errors.AsType[*unit.ParseError](err)
	return ok && invalid.Line > 0
}

// localFile is a file to upload.
type localFile struct {
	*unit.File
	original *unit.File // as its author wrote it
	sources  []bundle.Source
	warnings []Warning
}

// A .quadlets file contains several units. Upload treats it as a directory: the path of a unit in
// app.quadlets is app.quadlets/web.container.
const quadletsSuffix = ".quadlets"

// quadletDir returns the files of a directory or of a .quadlets file.
func quadletDir(path string) (fs.FS, error) {
	if filepath.Ext(path) == quadletsSuffix {
		return bundle.Split(os.DirFS(filepath.Dir(path)), filepath.Base(path))
	}
	return os.DirFS(path), nil
}

// ExpandQuadlets replaces each .quadlets file in paths with the paths of its units, for [Upload].
func ExpandQuadlets(paths []string) ([]string, error) {
	var expanded []string
	for _, arg := range paths {
		if filepath.Ext(arg) != quadletsSuffix {
			expanded = append(expanded, arg)
			continue
		}
		dir, err := quadletDir(arg)
		if err != nil {
			return nil, err
		}
		units, err := bundle.Units(dir)
		if err != nil {
			return nil, err
		}
		for _, name := range units {
			expanded = append(expanded, filepath.Join(arg, name))
		}
	}
	return expanded, nil
}
