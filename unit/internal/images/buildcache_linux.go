package images

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
)

const (
	// cacheLife is the time for which a machine keeps the layers of a build.
	cacheLife = 14 * 24 * time.Hour
	// cacheLabel marks the images of all steps.
	cacheLabel = "strake.build-cache=true"
	// cacheRepository begins the tags that hold the last build of each name: PREFIX/HASH-OF-NAME:UNIX-TIME.
	cacheRepository = "localhost/strake-cache/"
	// cleanTimeout limits a removal of layers.
	cleanTimeout = 10 * time.Minute
)

// buildCache is what builds leave on a machine. Only the holder of Runner.buildTurn uses it.
//
//	in Podman                  the layers; each has cacheLabel, and the last image of each name has a tag
//	DIR/buildah-cache-UID      the folders of RUN --mount=type=cache
//	DIR/buildahNUMBER/pid      the process of a running step
//	DIR/last                   has the time of the last build
//	DIR/running                exists during a build, and lists the containers of other builders
type buildCache struct{ dir string }

func (s *Store) cache() buildCache {
	return buildCache{filepath.Join(podmanhost.StorageDir(), "strake-build", podmanhost.ShortName(s.dir))}
}

func (c buildCache) path(name string) string { return filepath.Join(c.dir, name) }

// SweepBuilds removes what a build has left at a crash, and the cache of builds that are older than 14 days. It
// removes the whole cache if the disk has less than 10 % and less than 10 GiB free. Images that units need stay.
// During a build it does nothing.
func (s *Store) SweepBuilds(ctx context.Context) error {
	select {
	case s.buildTurn <- struct{}{}:
		defer func() { <-s.buildTurn }()
	default:
		return nil
	}
	c := s.cache()
	if _, err := os.Stat(c.dir); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err := c.removeLeftovers(ctx); err != nil {
		return err
	}
	return errors.Join(c.drop(ctx, time.Now().Add(-cacheLife)), c.dropIfDiskIsFull(ctx))
}

// begin notes the start of a build.
func (c buildCache) begin(ctx context.Context) error {
	if err := errors.Join(c.removeLeftovers(ctx), os.MkdirAll(c.dir, 0o700)); err != nil {
		return err
	}
	others, err := workingContainers(ctx)
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(c.path("last"), nil, 0o600), os.WriteFile(c.path("running"), []byte(strings.Join(others, " ")), 0o600))
}

// keep holds an image in place of the last one with that name.
func (c buildCache) keep(ctx context.Context, name, id string) error {
	repository := cacheRepository + podmanhost.ShortName(name)
	tag := fmt.Sprint(repository, ":", time.Now().Unix())
	if _, err := command.Output(ctx, podmanhost.Timeout, "podman", "tag", id, tag); err != nil {
		return fmt.Errorf("tag %s: %w", tag, err)
	}
	return untagCache(ctx, func(other string, _ time.Time) bool { return other != tag && strings.HasPrefix(other, repository+":") })
}

// removeLeftovers cleans up after a build whose Podman was killed. Its step still runs, and its containers
// are the ones missing from the file "running".
func (c buildCache) removeLeftovers(ctx context.Context) error {
	others, err := os.ReadFile(c.path("running"))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	c.killSteps()
	all, err := workingContainers(ctx)
	if err != nil {
		return err
	}
	own := slices.DeleteFunc(all, func(id string) bool { return strings.Contains(string(others), id) })
	if len(own) > 0 {
		if _, err := command.Output(ctx, cleanTimeout, append([]string{"podman", "rm", "--force"}, own...)...); err != nil {
			return fmt.Errorf("remove the containers of a build: %w", err)
		}
	}
	return c.end()
}

// end notes the end of a build, and removes its temporary files.
func (c buildCache) end() error {
	entries, err := os.ReadDir(c.dir)
	for _, e := range entries {
		if e.Name() != "last" && !strings.HasPrefix(e.Name(), "buildah-cache") {
			err = errors.Join(err, os.RemoveAll(c.path(e.Name())))
		}
	}
	return err
}

// killSteps kills the first process of each running step. The kernel then ends its other processes.
func (c buildCache) killSteps() {
	files, _ := filepath.Glob(c.path("buildah*/pid")) // the pattern is valid
	for _, file := range files {
		text, _ := os.ReadFile(file) // the step may have ended
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		if err != nil || pid <= 1 {
			continue
		}
		// After a reboot, another process may have the number. Only the step has files of this folder as its /etc/hosts.
		mounts, _ := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", pid))
		if strings.Contains(string(mounts), "/"+filepath.Base(filepath.Dir(file))+"/hosts /etc/hosts ") {
			_ = unix.Kill(pid, unix.SIGKILL) // it may have ended
		}
	}
}

func (c buildCache) dropIfDiskIsFull(ctx context.Context) error {
	if disk, err := imagearchive.Guard(c.dir).Space(); err != nil || !disk.IsLow() {
		return err
	}
	return c.drop(ctx, time.Now().Add(time.Second))
}

// drop removes the cache from before a time. Podman keeps each layer that a tag or a container still needs.
func (c buildCache) drop(ctx context.Context, before time.Time) error {
	if err := untagCache(ctx, func(_ string, built time.Time) bool { return built.Before(before) }); err != nil {
		return err
	}
	filters := []string{"--filter=label=" + cacheLabel, fmt.Sprint("--filter=until=", before.Unix())}
	if _, err := command.Output(ctx, cleanTimeout, append([]string{"podman", "image", "prune", "--force"}, filters...)...); err != nil {
		return fmt.Errorf("remove the layers of builds: %w", err)
	}
	if last, err := os.Stat(c.path("last")); err == nil && !last.ModTime().Before(before) {
		return nil
	}
	mounts, err := filepath.Glob(c.path("buildah-cache*"))
	for _, dir := range mounts {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return err
}

// untagCache removes the tags of the cache that a callback accepts.
func untagCache(ctx context.Context, accepts func(tag string, built time.Time) bool) error {
	out, err := command.Output(ctx, podmanhost.Timeout, "podman", "images", "--format={{.Repository}}:{{.Tag}}")
	if err != nil {
		return fmt.Errorf("list images: %w", err)
	}
	for tag := range strings.FieldsSeq(string(out)) {
		_, version := SplitName(tag)
		seconds, invalid := strconv.ParseInt(version, 10, 64)
		if !strings.HasPrefix(tag, cacheRepository) || invalid != nil || !accepts(tag, time.Unix(seconds, 0)) {
			continue
		}
		if _, err := command.Output(ctx, podmanhost.Timeout, "podman", "untag", tag, tag); err != nil {
			return fmt.Errorf("untag %s: %w", tag, err)
		}
	}
	return nil
}

// workingContainers returns the IDs of the containers in which builds run their steps.
func workingContainers(ctx context.Context) (ids []string, _ error) {
	var all []struct {
		ID      string
		Command []string
		State   string
	}
	out, err := command.Output(ctx, podmanhost.Timeout, "podman", "ps", "--all", "--external", "--format=json")
	if err == nil {
		err = json.Unmarshal(out, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("list containers: %w", err)
	}
	for _, c := range all {
		if strings.EqualFold(c.State, "storage") && slices.Equal(c.Command, []string{"buildah"}) {
			ids = append(ids, c.ID)
		}
	}
	return ids, nil
}
