package quadlet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/images"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// Fetch implements [unit.Containers]. It pulls the images of containers, pods, .image and .kube files, and
// builds none. It skips an image unless the files tell its name, and fails only if the start would.
func (r *Runner) Fetch(ctx context.Context, u unit.Unit) error {
	if err := r.checkConflictsAhead(ctx, u); err != nil {
		return &unit.RunError{Op: "fetch", Unit: u.Name, Err: err}
	}
	_, err := r.supplyImages(ctx, u, unit.SupplyOptions{})
	if lack, ok := errors.AsType[*unit.LackError](err); ok && (!lack.Doubtful || r.hasHadAllHelp(u)) {
		return &unit.RunError{Op: "fetch", Unit: u.Name, Err: err}
	}
	return nil
}

// hasHadAllHelp reports whether a unit is loaded, and depends only on loaded containers. Such a container can be the
// registry, but then it is that already. It can neither log the machine in nor load an image.
func (r *Runner) hasHadAllHelp(u unit.Unit) bool {
	helpers, isConditional := unpack(u).Helpers()
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, q := range r.units {
		helpers = slices.DeleteFunc(helpers, func(helper string) bool { return len(q.Containers) > 0 && helper == name || q.owns(helper) })
	}
	return r.units[u.Name] != nil && len(helpers) == 0 && !isConditional
}

// Supply implements [unit.Containers].
func (r *Runner) Supply(ctx context.Context, u unit.Unit, o unit.SupplyOptions) (unit.Images, error) {
	if !unit.Name(u.Name).IsQuadlet() {
		return nil, nil
	}
	var doubt error
	if !o.Pull {
		if lack := checkPaths(unpack(u).Bundle, o.Coming); lack != nil && !lack.Doubtful && !o.Adopt {
			return nil, lack
		} else if lack != nil {
			doubt = lack
		}
	}
	isAhead := !o.Pull && !o.Adopt // a loaded unit has passed these checks
	if isAhead {
		if err := checkExternalVolumes(ctx, unpack(u).Bundle, o.Coming); err != nil {
			return nil, err
		}
	}
	if isAhead && doubt == nil {
		doubt = checkDevices(unpack(u).Equipment())
	}
	files, key := podmanhost.Files()+podmanhost.DescribeFiles(r.cfg.Generator), fmt.Sprint(u.Name, u.File.Hash())
	r.mu.Lock()
	if r.suppliedAt != files {
		r.suppliedAt, r.supplied = files, map[string]unit.Images{}
	}
	supplied := r.supplied
	images, isKnown := supplied[key]
	r.mu.Unlock()
	if isKnown && o.Routine && o.Distrust.IsZero() {
		return maps.Clone(images), doubt
	}
	images, err := r.supplyImages(ctx, u, o)
	r.trouble.note(err)
	if err == nil && isAhead {
		err = r.rehearse(ctx, u, o)
	}
	if lack, isLack := errors.AsType[*unit.LackError](err); isAhead && (!isLack || lack.Doubtful) {
		err = cmp.Or(r.adoptAhead(ctx, u), err)
	}
	if err == nil && !o.Pull {
		r.mu.Lock()
		supplied[key] = maps.Clone(images)
		r.mu.Unlock()
	}
	lack, isLack := errors.AsType[*unit.LackError](err)
	mayLoad := err == nil || isLack && lack.Doubtful
	if isAhead && mayLoad {
		if conflict := r.checkConflictsAhead(ctx, u); conflict != nil { // no other machine would do better, so Fetch and Load decide
			return images, &unit.LackError{Reason: conflict.Error(), Doubtful: true}
		}
	}
	return images, cmp.Or(err, doubt)
}

func checkPaths(b podman.Bundle, coming []string) *unit.LackError {
	if _, err := accountOf(b); err != nil {
		return &unit.LackError{Reason: err.Error(), Path: true}
	}
	paths, help := b.Paths()
	for _, name := range paths {
		isComing := slices.ContainsFunc(coming, func(c string) bool { return podman.Within(name, c) || podman.Within(c, name) })
		isComing = isComing || isCreated(b, name)
		if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) && !isComing && !awaitsMount(name) {
			return &unit.LackError{Reason: name + " does not exist", Path: true, Doubtful: help != podman.NoHelp}
		}
	}
	return nil
}

// awaitsMount reports whether a path is on a file system that systemd would mount for the start.
func awaitsMount(name string) bool {
	mounts, _ := os.ReadFile("/proc/self/mounts") // without the file, nothing counts as mounted
	for ; name != "/"; name = path.Dir(name) {
		mount := strings.NewReplacer("-", `\x2d`, " ", `\x20`, "/", "-").Replace(name[1:]) + ".mount"
		for _, dir := range []string{"/etc/systemd/system", "/run/systemd/system", "/run/systemd/generator"} {
			if _, err := os.Stat(filepath.Join(dir, mount)); err == nil && !strings.Contains(string(mounts), " "+name+" ") {
				return true
			}
		}
	}
	return false
}

// supplyImages gets all images that it can. The error is the worst one.
func (r *Runner) supplyImages(ctx context.Context, u unit.Unit, o unit.SupplyOptions) (_ unit.Images, worst error) {
	uses := slices.DeleteFunc(unpack(u).Images(), func(use podman.ImageUse) bool { return use.Obstacle != "" })
	running, err := r.runningImages(ctx, u.Name, o.Adopt, uses)
	if err != nil {
		return nil, err
	}
	found := unit.Images{}
	if o.Images == nil {
		o.Images = u.File.Images()
		maps.DeleteFunc(o.Images, func(_ string, image unit.Image) bool { return !image.IsOwn() })
	}
	for _, use := range uses {
		if _, done := found[use.Name]; done {
			continue
		}
		image, err := r.store.Get(ctx, use, o, running)
		lack, isLack := errors.AsType[*unit.LackError](err)
		_, isFinal := errors.AsType[images.FinalLack](err)
		switch {
		case err == nil:
			found[use.Name] = image
			if err := r.store.Mend(ctx, use, image, o); err != nil {
				worst = &unit.LackError{Reason: err.Error(), Doubtful: true}
			}
		case isFinal && lack.Doubtful && !o.Pull:
			worst = lack
		case isFinal:
			return found, lack
		case !isLack || o.Pull || use.Help == podman.NoHelp:
			return found, err
		case use.Help == podman.OutsideHelp || !o.Images[use.Name].IsLocal(): // a standby is not ready without a known image
			lack.Doubtful, worst = true, lack
		}
	}
	return found, worst
}

// GetImage gets the image for one name in the files of a unit. It checks nothing else.
func (r plumbing) GetImage(ctx context.Context, u unit.Unit, name string, o unit.SupplyOptions) error {
	for _, use := range unpack(u).Images() {
		if use.Name == name && use.Obstacle == "" {
			_, err := r.store.Get(ctx, use, o, nil)
			return err
		}
	}
	return nil
}

// runningImages returns the images of the running containers of a loaded unit, but only if an image of the unit has no digest yet.
func (r *Runner) runningImages(ctx context.Context, name string, adopt bool, uses []podman.ImageUse) (running []images.Running, _ error) {
	q := r.quadlet(name)
	if !adopt || q == nil || !slices.ContainsFunc(uses, func(use podman.ImageUse) bool { return q.Images[use.Name] == "" && !images.IsLocal(use) }) {
		return nil, nil
	}
	all, err := listContainers(ctx)
	for _, c := range all {
		if q.owns(c.service()) && c.State == "running" {
			running = append(running, images.Running{Name: c.Image, ID: c.ImageID})
		}
	}
	return running, err
}

// UseImages implements [unit.Containers].
func (r *Runner) UseImages(name string, images unit.Images) {
	references := map[string]string{}
	for name, image := range images {
		if image.Copied {
			references[name] = image.Tag()
		} else if !image.IsLocal() {
			references[name] = image.String()
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.images[name] = references
}

// KeepImages implements [unit.Containers]. It leaves alone the images of other programs, and those of containers.
func (r *Runner) KeepImages(ctx context.Context, needed []unit.Image) error {
	return r.store.Keep(ctx, needed)
}

// imagesFor returns quadlet.Images for the next Load of a unit.
func (r *Runner) imagesFor(u unit.Unit) map[string]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	images := maps.Clone(r.images[u.Name])
	if q := r.units[u.Name]; images == nil && q != nil && q.Hash == u.File.Hash() {
		return q.Images
	}
	return images
}

// imageNameOf returns the image name of a part. It follows a reference to an .image file, and returns ""
// for a .build file.
func imageNameOf(b podman.Bundle, p podman.Part) string {
	if i := slices.IndexFunc(b.Parts, func(o podman.Part) bool { return o.Name == p.Get("Image") }); i >= 0 {
		p = b.Parts[i]
	}
	return p.ImageName()
}

// pinnedSuffix marks the copy of a YAML file that has the digests.
const pinnedSuffix = ".pinned"

// pin returns the options of a part with digests in place of the names of images. Podman's own updates are
// off, because they would bypass the trial. It adds the changed YAML files to a map.
func pin(b podman.Bundle, p podman.Part, images, files map[string]string) (_ []podman.Option, err error) {
	image := images[imageNameOf(b, p)]
	switch section := podman.Section(p.Name); {
	case section == "Container" && image != "":
		p.Options = p.Without("Image")
		p.Options = p.Without("Pull", "--pull")
		p.Options = p.With("Image", image)
	case section == "Image" && image != "": // a unit may require the service, which must not need the registry
		p.Options = p.Without("Image")
		return append(p.With("Image", image), podman.Option{Section: "Service", Name: "SuccessExitStatus", Value: "125"}), nil
	case section == "Kube" && len(images) > 0:
		p.Options = slices.Clone(p.Options)
		for i, o := range p.Options {
			if o.Section != "Kube" || o.Name != "Yaml" {
				continue
			}
			p.Options[i] = podman.MapWords(o, func(ref string) string {
				name := path.Clean(p.Expand(ref))
				text, isBundled := b.Files[name]
				if !isBundled || err != nil {
					return ref
				}
				files[name+pinnedSuffix], err = podman.ReplaceImages(text, images)
				return ref + pinnedSuffix
			})
		}
	default:
		return p.Options, nil
	}
	return p.Without("AutoUpdate"), err
}
