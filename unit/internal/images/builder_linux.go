package images

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/container/buildcontext"
	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

const (
	// buildTimeout limits one build, without the upload of its context.
	buildTimeout = 3 * time.Hour
	// stopTimeout is the time in which Podman may clean up after a build that has to end.
	stopTimeout = 5 * time.Second
)

// Build builds an image on this machine, and returns its ID. Pass the ID to [Store.HoldImage]. The machine runs
// one build at a time. Build deletes the context before it returns, and keeps the layers as a cache: call
// [Store.SweepBuilds] at the start and then each hour.
func (s *Store) Build(ctx context.Context, b unit.Build, o podmanhost.BuildOptions) (id string, err error) {
	for _, flag := range b.Flags {
		if !podman.PortableFlag().MatchString(flag) {
			name, _, _ := strings.Cut(flag, "=")
			return "", fmt.Errorf("a build cannot have the flag %q, or not with this value", name)
		}
	}
	_ = s.MakeRoom(ctx) // the build notices a lack of space

	defer func() { s.growRoomAfter(context.WithoutCancel(ctx), err) }() // for the next try
	dir, err := s.tempDir()
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	job := buildJob{Build: b, dir: dir, cache: s.cache()}
	if err := job.prepare(ctx, o); err != nil {
		return "", err
	}
	output := cmp.Or(o.Output, io.Discard)
	release, err := s.awaitBuildTurn(ctx, output)
	if err != nil {
		return "", err
	}
	defer release()
	removeBridge, err := job.useBridge(ctx, o.Bridge)
	if err != nil {
		return "", err
	}
	defer removeBridge()
	if err := job.cache.begin(ctx); err != nil {
		return "", err
	}
	id, err = job.runWithPolicy(ctx, output)
	ending := context.WithoutCancel(ctx)
	end := job.cache.end
	if job.wasKilled {
		end = func() error { return job.cache.removeLeftovers(ending) }
	}
	if err != nil {
		return "", errors.Join(err, end(), job.cache.dropIfDiskIsFull(ending))
	}
	return id, errors.Join(end(), job.cache.keep(ending, b.Image, id))
}

func (s *Store) awaitBuildTurn(ctx context.Context, output io.Writer) (release func(), _ error) {
	release = func() { <-s.buildTurn }
	select {
	case s.buildTurn <- struct{}{}:
		return release, nil
	default:
		fmt.Fprintln(output, "Waiting for another build on this machine")
	}
	select {
	case s.buildTurn <- struct{}{}:
		return release, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// buildJob is one run of "podman build". All its files are in dir.
type buildJob struct {
	unit.Build
	dir   string
	cache buildCache
	flags []string // the whole command line, without the pull policy
	env   []string

	wasKilled bool // Podman could not clean up
}

func (j *buildJob) path(name string) string { return filepath.Join(j.dir, name) }

func (j *buildJob) prepare(ctx context.Context, o podmanhost.BuildOptions) error {
	if err := os.Mkdir(j.path("context"), 0o755); err != nil {
		return err
	}
	if err := buildcontext.Extract(ctx, o.Context, j.path("context"), imagearchive.Guard(j.dir).Check); err != nil {
		return fmt.Errorf("receive the context: %w", err)
	}
	files := os.DirFS(j.path("context"))
	if j.DockerNames { // the Dockerfile of a .build file is written for Podman
		mended := buildcontext.Mend(buildcontext.Build{Dockerfile: j.Dockerfile, Flags: j.Flags, Arch: j.Arch}, files)
		j.Dockerfile = mended.Dockerfile
		j.Flags = mended.Flags
	}
	dockerfile, err := buildcontext.AddCacheKeys(ctx, j.Dockerfile, files)
	if err != nil {
		return fmt.Errorf("read the context: %w", err)
	}
	dockerfile, j.Flags = protectLabels(dockerfile, j.Flags)
	err = errors.Join(os.WriteFile(j.path("Dockerfile"), dockerfile, 0o600), os.WriteFile(j.path("ignore"), nil, 0o600))
	if err != nil {
		return err
	}
	j.env = []string{"TMPDIR=" + j.cache.dir}
	j.flags = []string{
		"--format=docker", // OCI's format drops HEALTHCHECK
		"--layers", "--layer-label=" + cacheLabel, "--force-rm",
		"--file=" + j.path("Dockerfile"),
		"--ignorefile=" + j.path("ignore"), // the client has applied the right one
		"--iidfile=" + j.path("id"),
	}
	j.flags = append(j.flags, limitFlags()...)
	if err := j.addOwnFlags(); err != nil {
		return err
	}
	if len(o.Login) > 0 {
		if err := writeLogins(j.path("auth.json"), o.Login); err != nil {
			return err
		}
		j.flags = append(j.flags, "--authfile="+j.path("auth.json"))
	}
	if j.DockerNames {
		j.env = append(j.env, "HOME="+j.path("home"))
		return makeDockerHome(j.path("home"))
	}
	return nil
}

// addOwnFlags adds the flags of the Build. It passes arguments in a file, because each user of the machine can
// read a command line. The file cannot hold a value with several lines, or a very long one: the environment does.
func (j *buildJob) addOwnFlags() error {
	arguments := map[string]string{} // the last one of each name
	for _, flag := range j.Flags {
		if argument, ok := strings.CutPrefix(flag, "--build-arg="); ok {
			name, _, _ := strings.Cut(argument, "=")
			arguments[name] = argument
		} else {
			j.flags = append(j.flags, flag)
		}
	}
	var file strings.Builder
	for name, argument := range arguments {
		switch {
		case !strings.ContainsAny(argument, "\r\n") && len(argument) <= bufio.MaxScanTokenSize/2:
			file.WriteString(argument + "\n")
		case podman.MayExport(name):
			j.env = append(j.env, argument)
			j.flags = append(j.flags, "--build-arg="+name)
		default:
			j.flags = append(j.flags, "--build-arg="+argument)
		}
	}
	j.flags = append(j.flags, "--build-arg-file="+j.path("arguments"))
	return os.WriteFile(j.path("arguments"), []byte(file.String()), 0o600)
}

// useBridge creates the network of BuildOptions.Bridge. The caller must have the turn to build.
func (j *buildJob) useBridge(ctx context.Context, name string) (remove func(), _ error) {
	if name == "" || slices.Contains(j.Flags, "--network=host") || slices.Contains(j.Flags, "--network=none") {
		return func() {}, nil
	}
	_, err := command.Output(ctx, podmanhost.Timeout, "podman", "network", "create", "--ignore", "--disable-dns", "--interface-name="+name, "--", name)
	if err != nil {
		return nil, fmt.Errorf("create the network of the build: %w", err)
	}
	j.flags = append(j.flags, "--network="+name)
	return func() {
		// After a failure, the next build uses the network, and removes it.
		_, _ = command.Output(context.WithoutCancel(ctx), podmanhost.Timeout, "podman", "network", "rm", "--", name)
	}, nil
}

// localBase matches a line or a flag that names an image of this machine.
var localBase = lazy.Regexp(`(?i)(\bFROM\s+(--\S+\s+)*|=["']?)(localhost/|container-image://)`)

// runWithPolicy chooses the pull policy. "always" fails for a base that no registry has, and "newer" ignores a
// registry that is down. So "newer" is only for a build with a base of this machine.
func (j *buildJob) runWithPolicy(ctx context.Context, output io.Writer) (string, error) {
	if !j.Pull {
		return j.run(ctx, output)
	}
	if !localBase().Match(j.Dockerfile) && !slices.ContainsFunc(j.Flags, localBase().MatchString) {
		id, err := j.run(ctx, output, "--pull=always")
		if err == nil || !strings.Contains(err.Error(), "docker://localhost/") { // a short name may mean a local image
			return id, err
		}
	}
	return j.run(ctx, output, "--pull=newer")
}

// run returns the ID of the image.
func (j *buildJob) run(ctx context.Context, output io.Writer, flags ...string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, buildTimeout, fmt.Errorf("the build has not ended in %v", buildTimeout))
	defer cancel()
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	ctx, watchdog := silence.Watch(ctx, silence.Limit) // for the downloads of a build
	defer watchdog.Stop()
	killed, kill := context.WithCancel(context.WithoutCancel(ctx))
	defer kill()
	log := &buildLog{w: output, onError: stop}
	cmd := command.New(killed, slices.Concat([]string{"podman", "build"}, j.flags, flags, []string{j.path("context")})...)
	isNotifySocket := func(variable string) bool { return strings.HasPrefix(variable, "NOTIFY_SOCKET=") } // a step is no service
	cmd.Env = append(slices.DeleteFunc(cmd.Environ(), isNotifySocket), j.env...)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.WaitDelay = time.Second
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		j.watch(ctx, killed, stop)
		kill()
	}()
	err := cmd.Start()
	if err == nil {
		go watchdog.Follow(ctx, cmd.Process.Pid)
		err = cmd.Wait()
	}
	kill()
	<-watched
	j.wasKilled = cmd.ProcessState != nil && !cmd.ProcessState.Exited()
	if ctx.Err() != nil {
		return "", context.Cause(ctx)
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		return "", log.failure(exit)
	}
	if err != nil {
		return "", fmt.Errorf("podman build: %w", err)
	}
	id, err := os.ReadFile(j.path("id"))
	return strings.TrimPrefix(strings.TrimSpace(string(id)), "sha256:"), err
}

// watch stops a build before it fills the disk. After the end of ctx, it kills the running step: Podman then fails
// and cleans up, whereas a signal to Podman would leave the step running. It returns when Podman has ended, or must be killed.
func (j *buildJob) watch(ctx, running context.Context, stop context.CancelCauseFunc) {
	ticker := time.NewTicker(time.Second / 4)
	defer ticker.Stop()
	var deadline time.Time
	for deadline.IsZero() || time.Now().Before(deadline) {
		select {
		case <-running.Done():
			return
		case <-ticker.C:
		}
		if err := imagearchive.Guard(j.dir).Check(0); err != nil {
			stop(err)
		}
		if ctx.Err() != nil {
			deadline = cmp.Or(deadline, time.Now().Add(stopTimeout))
			j.cache.killSteps()
		}
	}
}

// limitFlags gives the steps the limits of this process. Podman's own are higher than a machine in a container allows.
func limitFlags() (flags []string) {
	for name, resource := range map[string]int{"nofile": unix.RLIMIT_NOFILE, "nproc": unix.RLIMIT_NPROC} {
		var limit unix.Rlimit
		if unix.Getrlimit(resource, &limit) == nil && limit.Max != unix.RLIM_INFINITY {
			flags = append(flags, fmt.Sprintf("--ulimit=%s=%d:%[2]d", name, limit.Max))
		}
	}
	slices.Sort(flags)
	return flags
}

// buildLog passes the output of a build on, and keeps its end.
type buildLog struct {
	w       io.Writer
	onError func(error)
	tail    []byte
}

// stepDump matches the end of Podman's error for an unknown instruction. It has the values of the build arguments.
var stepDump = lazy.Regexp(` &imagebuilder\.Step\{.*`)

func (l *buildLog) Write(p []byte) (int, error) {
	const maxTail = 8 << 10
	text := stepDump().ReplaceAll(p, nil)
	l.tail = append(l.tail, text...)
	l.tail = l.tail[max(0, len(l.tail)-maxTail):]
	if _, err := l.w.Write(text); err != nil { // Podman must not die of a closed pipe
		l.onError(fmt.Errorf("write the output: %w", err))
	}
	return len(p), nil
}

// commonFailure matches the errors that Docker would have, too.
var commonFailure = lazy.Regexp(`while running runtime: exit status|initializing source|copying system image|choosing an image from manifest|` +
	`no such file or directory|no space left|no stage or image found|target .* was not found`)

func (l *buildLog) failure(exit *exec.ExitError) error {
	text := exit.Error()
	if at := bytes.LastIndex(l.tail, []byte("Error: ")); at >= 0 {
		text, _, _ = strings.Cut(string(l.tail[at+len("Error: "):]), "\n")
	}
	switch {
	case needsLogin().MatchString(text) && strings.Contains(text, "initializing source"):
		text += "; for a private base, set the secret registry-auth"
	case !commonFailure().MatchString(text):
		text += "; if only Docker can build this Dockerfile, name the image in place of the build, and run: docker save IMAGE | fleetctl image load"
	}
	return errors.New(text)
}

func homeDir() string {
	if u, err := user.Current(); err == nil {
		return cmp.Or(os.Getenv("HOME"), u.HomeDir)
	}
	return cmp.Or(os.Getenv("HOME"), "/root")
}

// writeLogins adds the logins of the machine to those of the cluster, because --authfile hides all other files.
func writeLogins(name string, cluster []byte) error {
	runtimeFile := fmt.Sprintf("/run/containers/%d/auth.json", os.Getuid())
	if dir := os.Getenv("XDG_RUNTIME_DIR"); dir != "" {
		runtimeFile = dir + "/containers/auth.json"
	}
	type logins struct {
		Auths       map[string]json.RawMessage `json:"auths"`
		CredHelpers map[string]string          `json:"credHelpers,omitempty"`
	}
	var all, own logins
	for _, file := range []string{homeDir() + "/.docker/config.json", homeDir() + "/.config/containers/auth.json", runtimeFile, os.Getenv("REGISTRY_AUTH_FILE")} {
		if text, err := os.ReadFile(file); err == nil {
			_ = json.Unmarshal(text, &all) // it adds to the maps; an invalid file has no logins
		}
	}
	if err := json.Unmarshal(cluster, &own); err != nil {
		return errors.New("the secret registry-auth is not in the format of containers-auth.json")
	}
	maps.DeleteFunc(all.CredHelpers, func(host, _ string) bool { return own.Auths[host] != nil })
	if err := json.Unmarshal(cluster, &all); err != nil {
		return err
	}
	text, err := json.Marshal(all)
	if err != nil {
		return err
	}
	return os.WriteFile(name, text, 0o600)
}

// alias matches a line such as "fedora" = "registry.fedoraproject.org/fedora" in a registries.conf.
var alias = lazy.Regexp(`(?m)^\s*("[\w./-]+")\s*=`)

// makeDockerHome makes a home in which Podman finds each short name at Docker Hub. Podman has no flag for that, and
// reads the drop-ins of the home after all other files. All else in the real home still counts, and so do mirrors.
func makeDockerHome(home string) error {
	const config, dropIns = ".config/containers", ".config/containers/registries.conf.d"
	if err := os.MkdirAll(filepath.Join(home, dropIns), 0o700); err != nil {
		return err
	}
	for _, pattern := range []string{".docker", config + "/*", dropIns + "/*"} {
		targets, _ := filepath.Glob(filepath.Join(homeDir(), pattern)) // the patterns are valid
		for _, target := range targets {
			link := filepath.Join(home, filepath.Dir(pattern), filepath.Base(target))
			if err := os.Symlink(target, link); err != nil && !errors.Is(err, os.ErrExist) {
				return err
			}
		}
	}
	var aliases []string
	for _, dir := range []string{"/usr/share/containers", "/etc/containers", filepath.Join(home, config)} {
		files, _ := filepath.Glob(dir + "/registries.conf.d/*.conf")
		for _, file := range append(files, dir+"/registries.conf") {
			text, _ := os.ReadFile(file) // each may be missing
			for _, m := range alias().FindAllSubmatch(text, -1) {
				aliases = append(aliases, string(m[1])+` = ""`+"\n") // an empty value erases it
			}
		}
	}
	slices.Sort(aliases)
	text := "unqualified-search-registries = [\"docker.io\"]\n[aliases]\n" + strings.Join(slices.Compact(aliases), "")
	return os.WriteFile(filepath.Join(home, dropIns, "zz-docker-names.conf"), []byte(text), 0o600)
}
