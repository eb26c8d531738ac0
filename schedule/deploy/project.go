package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has what a plan does for a Compose project beyond its units. The plan leaves marks in [X-Compose], and a
// unit keeps them when its files no longer say anything about them:
//
//	PlainName=shop            the shell has named the project, which would otherwise have this name
//	FilesFrom=COMPOSE_FILE    the shell has chosen the files
//	MountFrom=DATA /data      the shell or a flag has replaced a value of .env that decides this mount
//	Secret=shop_key VERSION   see secrets.go
const (
	plainNameMark = "PlainName"
	filesMark     = "FilesFrom"
	mountMark     = "MountFrom"
	secretMark    = proposal.SecretMark
)

// planProject checks a project against its past, finds the secrets to store, and marks the units.
func (p *Plan) planProject(ctx context.Context, client *api.Client, c cluster, f Folder, units []Unit) error {
	if err := errors.Join(c.checkProjectName(f.project), c.checkMounts(f.project.Shell, units), c.checkAbsentReplicas(f.project)); err != nil {
		return err
	}
	versions, err := p.planSecrets(ctx, client, f, units)
	if err != nil {
		return err
	}
	for i, u := range units {
		if !composefile.HasService(u.File) {
			continue
		}
		old := c.units[u.Name].File
		marks := slices.Concat(shellMarks(f.project, u, old), mountMarks(f.project.Shell, u, old), secretMarks(versions, u, old))
		if units[i].File, err = withMarks(u.File, marks); err != nil {
			return fmt.Errorf("%s: %w", u.Name, err)
		}
	}
	return nil
}

func mark(key, value string) unit.Option {
	return unit.Option{Section: composefile.Section, Name: key, Value: value}
}

// withMarks leaves a file unchanged that has marks, as the output of fleetctl cat does.
func withMarks(f *unit.File, marks []unit.Option) (*unit.File, error) {
	isMarked := slices.ContainsFunc([]string{plainNameMark, filesMark, mountMark, secretMark}, func(key string) bool {
		return f.Value(composefile.Section, key) != ""
	})
	if isMarked || marks == nil {
		return f, nil
	}
	main, files := f.SplitFiles()
	main, err := unit.NewFile(append(main.Options(), marks...))
	if err != nil {
		return nil, err
	}
	return main.WithFiles(files)
}

func shellMarks(project composefile.Project, u Unit, old *unit.File) (marks []unit.Option) {
	plainName := old.Value(composefile.Section, plainNameMark)
	if old == nil && project.Shell.PlainName != project.Name {
		plainName = project.Shell.PlainName
	}
	if plainName != "" {
		marks = append(marks, mark(plainNameMark, plainName))
	}
	hasChosen := old.Value(composefile.Section, filesMark) != ""
	if project.Shell.MayChooseFiles {
		hasChosen = project.Shell.HasChosenFiles
	}
	if hasChosen && len(dataMounts(u.Name, u.File)) > 0 {
		marks = append(marks, mark(filesMark, composefile.FileVariable))
	}
	return marks
}

// mountMarks notes the mounts that .env alone would not give. Without the marks, a later shell that lacks the
// variable would look like an edit of .env. A mount keeps its marks while it keeps its data, so they cause no restart.
func mountMarks(shell composefile.Shell, u Unit, old *unit.File) (marks []unit.Option) {
	before, after := dataMounts(u.Name, old), dataMounts(u.Name, u.File)
	for _, target := range slices.Sorted(maps.Keys(after)) {
		variables := markedVariables(old, target)
		if before[target] != after[target] {
			variables = slices.DeleteFunc(slices.Clone(shell.Mounts[u.Name][target]), func(name string) bool { return !shell.Variables[name].Overrides })
		}
		for _, name := range variables {
			marks = append(marks, mark(mountMark, name+" "+target))
		}
	}
	return marks
}

// markedVariables returns the variables of the mountMarks for one path in the container.
func markedVariables(f *unit.File, target string) (variables []string) {
	for _, value := range f.Values(composefile.Section, mountMark) {
		if name, at, _ := strings.Cut(value, " "); at == target {
			variables = append(variables, name)
		}
	}
	return variables
}

// checkProjectName refuses a name that differs from that of the running project only because of the shell.
func (c cluster) checkProjectName(project composefile.Project) error {
	plainName := project.Shell.PlainName
	if plainName == "" {
		return nil
	}
	running := map[string]bool{}
	for name, u := range c.units {
		own := u.File.Value(composefile.Section, "Project")
		isEarlier := own == "" && composefile.IsService(u.File.Values("Container", "Label"))
		switch {
		case own == plainName || u.File.Value(composefile.Section, plainNameMark) == plainName:
			running[own] = true
		case isEarlier && strings.HasPrefix(name, plainName+"-"): // an earlier version has not named the project
			running[plainName] = true
		}
	}
	if len(running) == 0 || running[project.Name] {
		return nil
	}
	return flagtext.Errorf("the project runs as %s, but with the variables of this shell its name is %s, because that depends on %s, and it would get other volumes: {set the name|add --name} %[1]s to continue it, or {the name|--name} %[2]s for a second project",
		slices.Min(slices.Collect(maps.Keys(running))), project.Name, project.Shell.Describe(project.Shell.NamedBy))
}

// dataMounts returns the names of the data of a container, by the paths at which it sees them.
func dataMounts(name string, f *unit.File) map[string]string {
	mounts := map[string]string{}
	if f == nil {
		return mounts
	}
	volumes := unit.ProfileOf(name, f).Volumes
	for _, value := range f.Values("Container", "Volume") {
		source, rest, _ := strings.Cut(strings.NewReplacer("%%", "%", "$$", "$").Replace(value), ":")
		target, _, _ := strings.Cut(rest, ":")
		if i := slices.IndexFunc(volumes, func(v unit.Volume) bool { return v.Source == source }); i >= 0 {
			mounts[target] = volumes[i].Name
		}
	}
	return mounts
}

// checkMounts refuses to take data from a service if the cause may be a variable that this shell has or lacks.
func (c cluster) checkMounts(shell composefile.Shell, units []Unit) (err error) {
	for _, u := range units {
		old := c.units[u.Name].File
		lacksFiles := shell.MayChooseFiles && old.Value(composefile.Section, filesMark) != ""
		haveFilesChanged := shell.HasChosenFiles || lacksFiles
		open := shell.Mounts[u.Name]
		before, after := dataMounts(u.Name, old), dataMounts(u.Name, u.File)
		for _, target := range slices.Sorted(maps.Keys(before)) {
			causes := slices.Concat(open[target], markedVariables(old, target))
			for other, variables := range open {
				if hasMoved := after[target] == "" && before[other] == "" && after[other] != ""; hasMoved {
					causes = append(causes, variables...)
				}
			}
			if haveFilesChanged {
				causes = append(causes, composefile.FileVariable)
			}
			causes = slices.DeleteFunc(causes, func(name string) bool { return shell.Variables[name].IsStated })
			if after[target] == before[target] || len(causes) == 0 {
				continue
			}
			causes = slices.Compact(slices.Sorted(slices.Values(causes)))
			const text = "the service runs with the data %s at %s, and would lose it, because that depends on %s: " +
				"to keep the data, give the variable the value that it had, in the shell or as its default; to leave the data, {set Invocation.Env to|add --env} %s=VALUE"
			err = errors.Join(err, u.warn("Volume", ":"+target, "").errorf(text, before[target], target, shell.Describe(causes), causes[0]))
		}
	}
	return err
}

// splitSurplus finds the replicas beyond the number that a Compose file asks for. As with Docker, they go without Prune.
func (c cluster) splitSurplus(f Folder, leftovers []string) (surplus, others []string) {
	for _, name := range leftovers {
		file := c.units[name].File
		first := firstReplica(name)
		isExtra := file.Value(composefile.Section, "Replica") != "" && f.has(first)
		isIdle := slices.Contains(f.project.Idle, first) && composefile.IsService(file.Values("Container", "Label"))
		if isIdle || isExtra {
			surplus = append(surplus, name)
		} else {
			others = append(others, name)
		}
	}
	return surplus, others
}

// warnAboutOrphans names the services that run on, although their project no longer has them.
func (c cluster) warnAboutOrphans(leftovers []string) (warnings []Warning) {
	for _, name := range leftovers {
		u := c.units[name]
		if u.Profile.Compose.IsSet() && u.DesiredState == record.Launched {
			warnings = append(warnings, Warning{File: name, Text: "the project no longer starts this service, and it keeps running: to destroy it, add --prune"})
		}
		if u.Profile.ScheduleOf != "" && u.DesiredState == record.Launched {
			warnings = append(warnings, Warning{File: name, Text: "the folder no longer has its job, which keeps its schedule: to destroy both, add --prune"})
		}
	}
	return warnings
}
