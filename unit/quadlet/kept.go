package quadlet

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file keeps the container of a Compose service from one run to the next, as Docker does. Quadlet would make a
// new one at each start, and so drop the files that the container has written outside its volumes.
//
//	Quadlet                        a Compose service
//	ExecStart=podman run --rm ...  podman create ..., unless the container is current; podman start
//	ExecStop=podman rm -f          podman stop
//
// Podman stores the socket of sd_notify at the creation, and systemd always uses the same one. It finds the control
// group for --cgroups=split at each start. It also opens the sources of all mounts anew, so the container follows a
// restore of its data and a new value of a secret.
//
// A container goes when its unit is loaded with another definition, when it starts with another image, and in
// RemoveContainers. Unload leaves it, because a restart unloads a unit, too.

// The labels of a kept container.
const (
	unitLabel       = "strake.unit"       // see Runner.labelOf
	definitionLabel = "strake.definition" // see quadlet.definitionWith
)

// startScript has the arguments PODMAN NAME IMAGE FILTERS FLAGS WORKDIR EMPTY STORAGE NOTES, then those of
// emptyVolumeArguments, and then those of "podman create".
// The filters match the container only if it has the present definition. A copy of the empty folder creates a missing
// working folder, which Podman would refuse. The sync keeps a power cut from leaving half a container.
const startScript = `set -ef; podman=$0 name=$1 image=$2 filters=$3 flags=$4 workdir=$5 empty=$6 storage=$7 notes=$8; shift 8; ` +
	`. "$1"; volumes=$2 mounted=$3 given=$4; shift 4; ` +
	`copy() { $podman cp --archive=false "$empty/." "$name:$1" 2>/dev/null; }; ` +
	`folder() { [ "$1" = / ] || copy "$1" || { folder "$(dirname "$1")" && copy "$1"; }; }; ` +
	`finish() { folder "$workdir" || true; sync -f "$storage" || true; }; ` +
	`rm -f "$notes` + stoppedNote + `"; ` +
	`if rm "$notes` + absentNote + `" 2>/dev/null && $podman create "$@" >/dev/null; then prepare new; exec $podman start $flags "$name"; fi; ` +
	`has=$($podman ps --all --no-trunc $filters --format "{{.ImageID}}"); ` +
	`wants=$($podman image inspect --format "{{.Id}}" "$image" 2>/dev/null) || wants=$has; ` +
	`if [ -z "$has" ] || [ "${has#sha256:}" != "${wants#sha256:}" ]; then ` +
	`$podman rm --force --ignore --depend "$name" >/dev/null; ` +
	`$podman create "$@" >/dev/null; ` +
	`prepare new; ` +
	`else prepare kept; fi; ` +
	`exec $podman start $flags "$name"`

// Each call of Podman takes 40 ms or more, and clients wait meanwhile. So two empty files note what is known about
// a container. Their names are Runner.notesOf with these endings. A missing note only costs time.
const (
	absentNote  = ".absent"  // Load has found no container, so the next start can create one at once
	stoppedNote = ".stopped" // "podman stop" has succeeded, so nothing is left to clean up
)

// stopScript and cleanUpScript have the arguments PODMAN NAME NOTES. Without a stop, systemd may have killed
// conmon, which would record the end. Podman prints the name of the container, which is no line for the journal.
const (
	stopScript    = `$0 stop --ignore "$1" >/dev/null && { touch "$2` + stoppedNote + `" || true; }`
	cleanUpScript = `rm "$2` + stoppedNote + `" 2>/dev/null || { $0 stop --ignore "$1"; $0 container cleanup "$1"; } >/dev/null`
)

func (r *Runner) notesOf(name string) string { return filepath.Join(r.cfg.Dir, "."+name) }

// labelOf returns the value of unitLabel. It tells the containers of two Runners apart.
func (r *Runner) labelOf(name string) string { return podmanhost.ShortName(r.cfg.Dir) + "/" + name }

// unitOf returns the unit for which this Runner keeps a container, or "".
func (r *Runner) unitOf(c container) string {
	name, isOurs := strings.CutPrefix(c.Labels[unitLabel], r.labelOf(""))
	if !isOurs {
		return ""
	}
	return name
}

// isResting reports whether a container is kept for a later run.
func (c container) isResting() bool {
	hasEnded := c.State == "exited" || c.State == "stopped"
	return hasEnded && c.Labels[unitLabel] != ""
}

// sumOfInput returns quadlet.Input. It leaves out the image, which has several names, and the output of the
// generator, which changes with Podman.
func sumOfInput(h unit.Hash, text string) string {
	lines := slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool { return strings.HasPrefix(line, "Image=") })
	return fmt.Sprintf("%x", sha256.Sum256([]byte(h.String()+strings.Join(lines, "\n"))))
}

// sumOfSlot is sumOfInput for a container in a slot. It stays the same when the unit takes over from its stand-in.
func sumOfSlot(s slot, options []podman.Option) string {
	var lines []string
	for _, o := range options {
		if o.Section == "Container" && o.Name != "ContainerName" {
			lines = append(lines, o.Name+"="+o.Value)
		}
	}
	return sumOfInput(s.Version, "\n"+strings.Join(lines, "\n"))
}

// definitionWith identifies all that Podman fixes when it creates the container, or is "" if the unit keeps none.
// That includes the values of the secrets that Podman copies into the container.
func (q *quadlet) definitionWith(secrets map[string][]byte) string {
	if q.Input == "" {
		return ""
	}
	text := q.Input
	for _, c := range q.Secrets {
		if c.Podman != "" {
			text += fmt.Sprintf(" %q", secrets[c.Secret])
		}
	}
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte(text)))
}

// keepContainer changes the main service of a Compose service in place. It leaves alone a command from a drop-in.
func (r *Runner) keepContainer(ctx context.Context, b podman.Bundle, q *quadlet, services []unit.Unit, secrets map[string][]byte) error {
	p := b.Parts[0]
	if !p.IsComposeService() || p.Value("Service", "ExecStart") != "" {
		q.Input = ""
		return nil
	}
	q.Definition = q.definitionWith(secrets)
	main := &services[slices.IndexFunc(services, func(s unit.Unit) bool { return s.Name == q.Main })]
	if err := addMemoryFolders(b, main); err != nil {
		return err
	}
	program, arguments, isRun := strings.Cut(main.File.Value("Service", "ExecStart"), " run ")
	if !isRun {
		return errors.New(`podman's generator has written no "podman run"`)
	}
	empty := filepath.Join(r.cfg.Dir, ".empty")
	if err := errors.Join(os.MkdirAll(empty, 0o755), os.Chmod(empty, 0o755)); err != nil {
		return err
	}
	forVolumes, err := r.emptyVolumeArguments(ctx, b)
	if err != nil {
		return err
	}
	name := p.PodmanName()
	filters := "--filter=label=" + definitionLabel + "=" + q.Definition
	for _, source := range p.VolumeSources() { // its new container may have other mounts
		filters += " --filter=since=" + source
	}
	flags := "--attach=false"
	if p.Value("Service", "Type") == "oneshot" {
		flags = "--attach"
	}
	notes := r.notesOf(p.Name)
	shell := func(script string, arguments ...string) string {
		return strings.Join([]string{
			"/bin/sh -c '" + escapeForSystemd(script) + "'",
			podman.Quote(strings.Join(podman.Words(program), " ")),
			escapeForSystemd(podman.Quote(arguments...)),
		}, " ")
	}
	start := []string{
		shell(startScript, name, imageOf(b, q.Images), filters, flags, workingFolder(p), empty, podmanhost.StorageDir(), notes),
		escapeForSystemd(podman.Quote(forVolumes...)),
		"--label=" + unitLabel + "=" + escapeForSystemd(r.labelOf(p.Name)),
		"--label=" + definitionLabel + "=" + q.Definition,
		withoutRunFlags(arguments),
	}
	stop := shell(stopScript, name, notes)
	cleanUp := shell(cleanUpScript, name, notes)
	if p.IsOneOff() { // it has no second run
		stop = program + " rm --force --ignore --volumes " + name
		cleanUp = stop
	}
	options := main.File.Options()
	for i, o := range options {
		isRemoval := o.Section == "Service" && strings.HasPrefix(strings.TrimPrefix(o.Value, "-"), program+" rm ")
		switch {
		case o.Section == "Service" && o.Name == "ExecStart":
			options[i].Value = strings.Join(start, " ")
		case isRemoval && o.Name == "ExecStop":
			options[i].Value = stop
		case isRemoval && o.Name == "ExecStopPost":
			options[i].Value = "-" + cleanUp
		}
	}
	if !b.MayUseHostNetwork() { // in the input of the generator, the line would change the definition
		ownNetwork, err := r.ownNetworkSettings(arguments)
		if err != nil {
			return err
		}
		options = append(options, unit.Option(ownNetwork))
	}
	main.File, err = unit.NewFile(options)
	return err
}

// workingFolder returns the folder that the container's own files must have. Podman creates one on a mount.
func workingFolder(p podman.Part) string {
	dir := path.Join("/", strings.ReplaceAll(p.Expand(p.Get("WorkingDir")), "$$", "$"))
	if slices.ContainsFunc(p.MountTargets(), func(target string) bool { return podman.Within(dir, target) }) {
		return "/"
	}
	return dir
}

// imageOf returns the name under which the main container of a unit gets its image.
func imageOf(b podman.Bundle, images map[string]string) string {
	ref := b.Parts[0].Get("Image")
	for _, p := range b.Parts {
		if p.Name == ref && podman.Section(ref) == "Build" {
			return p.PodmanName()
		}
	}
	name := imageNameOf(b, b.Parts[0])
	return cmp.Or(images[name], name, "none")
}

// withoutRunFlags removes the generator's flags that tie a container to one run. They come before those of the user.
func withoutRunFlags(arguments string) string {
	words := strings.Split(arguments, " ")
	for _, flag := range []string{"--cidfile=%t/%N.cid", "--replace", "--rm"} {
		if i := slices.Index(words, flag); i >= 0 {
			words = slices.Delete(words, i, i+1)
		}
	}
	i := slices.IndexFunc(words, func(word string) bool { return strings.HasPrefix(word, "--sdnotify=") })
	if i >= 0 && i+1 < len(words) && words[i+1] == "-d" {
		words = slices.Delete(words, i+1, i+2)
	}
	return strings.Join(words, " ")
}

var escapeForSystemd = strings.NewReplacer("%", "%%", "$", "$$").Replace

// removeOutdated removes the stopped containers of the named units that have another definition, and leaves an
// absentNote. Its failure is no failure of Load: without the note, startScript removes such a container, or reports why not.
func (r *Runner) removeOutdated(ctx context.Context, names []string, l *listing) {
	units := map[string]*quadlet{}
	for _, name := range names {
		if q := r.quadlet(name); q != nil && len(q.Containers) > 0 {
			units[q.Slot.place(name)] = q
		}
	}
	if len(units) == 0 {
		return
	}
	_ = r.podman.do(ctx, fmt.Sprint("remove outdated ", names), func(ctx context.Context) error {
		if err := l.read(ctx); err != nil {
			return err
		}
		var outdated []container
		var absent []string
		for name, q := range units {
			own, hasOther := r.outdatedContainers(name, q, l.containers)
			outdated = append(outdated, own...)
			if !hasOther && q.Definition != "" {
				absent = append(absent, name)
			}
		}
		err := removeContainers(ctx, outdated...)
		for _, name := range absent {
			if err == nil {
				err = os.WriteFile(r.notesOf(name)+absentNote, nil, 0o600)
			}
		}
		return err
	})
}

// outdatedContainers also reports whether the unit has a container that stays.
func (r *Runner) outdatedContainers(name string, q *quadlet, all []container) (outdated []container, hasOther bool) {
	for _, c := range all {
		place := r.unitOf(c)
		isOutdated := place == name && c.Labels[definitionLabel] != q.Definition
		isInFormerSlot := place != name && twin.Original(place) == name && r.inPlace(place) == nil
		if (isOutdated || isInFormerSlot) && c.State != "running" {
			outdated = append(outdated, c)
		} else if q.owns(c.service()) {
			hasOther = true
		}
	}
	return outdated, hasOther
}

// RemoveContainers implements [unit.Containers].
func (r *Runner) RemoveContainers(ctx context.Context, hasLeft func(name string) bool) error {
	all, err := listContainers(ctx)
	if err != nil {
		return err
	}
	byUnit := map[string][]container{}
	for _, c := range all {
		byUnit[r.unitOf(c)] = append(byUnit[r.unitOf(c)], c)
	}
	delete(byUnit, "")
	adopted, _ := os.ReadDir(r.adoptedFile("")) // most machines have none
	for _, file := range adopted {
		byUnit[file.Name()] = slices.Clip(byUnit[file.Name()])
	}
	for _, place := range slices.Sorted(maps.Keys(byUnit)) {
		name := r.userOf(place)
		if r.inPlace(place) != nil || !hasLeft(name) {
			continue
		}
		err = errors.Join(err, os.RemoveAll(r.adoptedFile(name)), os.RemoveAll(r.slotFile(name)))
		for _, c := range byUnit[place] {
			removal := func(ctx context.Context) error { return removeContainers(ctx, c) }
			err = errors.Join(err, r.podman.do(ctx, "remove "+c.ID, removal)) // a later Load must not find it
		}
	}
	return errors.Join(err, r.forgetGivenAccess(ctx))
}

// userOf returns the unit or the stand-in that would start the kept container in a place.
func (r *Runner) userOf(place string) string {
	name := twin.Original(place)
	if name == place || r.readSlotNote(name).Slot.Name == place {
		return name
	}
	return twin.StandIn(name)
}

// removeContainers also removes the containers in their namespaces, which cannot start without them. As with Docker,
// anonymous volumes stay. A service has one only if no plan has completed it.
func removeContainers(ctx context.Context, all ...container) error {
	if len(all) == 0 {
		return nil
	}
	argv := []string{"podman", "rm", "--force", "--ignore", "--depend", "--"}
	var names []string
	for _, c := range all {
		argv = append(argv, c.ID)
		names = append(names, c.Names[0])
	}
	if _, err := command.Output(ctx, podmanhost.Timeout, argv...); err != nil {
		return fmt.Errorf("remove the container %s: %w", strings.Join(names, ", "), err)
	}
	return nil
}
