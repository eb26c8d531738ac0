package images

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/podman"
)

const (
	// pullTimeout limits the download of one image.
	pullTimeout = time.Hour
	// A registry counts each pull against a quota. So the next pull waits if the image was useless, if it
	// did not fit the disk, or if the registry has answered with its limit.
	uselessPause = 6 * time.Hour
	diskPause    = 30 * time.Minute
	limitPause   = time.Minute
)

var (
	// notInRegistry matches the answers of a registry that lacks an image. Some deny the access instead.
	notInRegistry = lazy.Regexp(`(?i)manifest unknown|name unknown|not found|denied|no such host`)
	needsLogin    = lazy.Regexp(`(?i)unauthorized|authentication required|invalid username|denied`)
	// anyLogin matches the errors that another login would get, too.
	anyLogin  = lazy.Regexp(`dial tcp|no space left|` + limited().String())
	limited   = lazy.Regexp(`(?i:toomanyrequests|too many requests)`)
	diskError = lazy.Regexp(`no space left`)
)

// pullResult is the outcome of a pull that must not be repeated yet.
type pullResult struct {
	image unit.Image
	err   error
	until time.Time
}

// pull returns a *unit.LackError if Podman has refused the image. The callback tells whether the image is of use.
func (s *Store) pull(ctx context.Context, name string, use podman.ImageUse, o unit.SupplyOptions, isUseful func(unit.Image) bool) (unit.Image, error) {
	s.paused.Range(func(key, last any) bool {
		if time.Now().After(last.(pullResult).until) {
			s.paused.Delete(key)
		}
		return true
	})
	key := fmt.Sprint(name, use.Flags, sha256.Sum256(o.Login))
	if value, ok := s.paused.Load(key); ok && !o.Pull && !o.Retry {
		if last := value.(pullResult); last.err != nil {
			return unit.Image{}, &unit.LackError{Reason: last.err.Error()}
		} else if !isUseful(last.image) {
			return last.image, nil
		}
	}
	image, err := s.pullNow(ctx, name, use.Flags, o.Login)
	for err != nil && diskError().MatchString(err.Error()) && s.growRoom(ctx) {
		image, err = s.pullNow(ctx, name, use.Flags, o.Login)
	}
	var pause time.Duration
	switch {
	case err == nil && !isUseful(image):
		pause = uselessPause
	case err != nil && diskError().MatchString(err.Error()):
		pause = diskPause
	case err != nil && limited().MatchString(err.Error()):
		pause = limitPause
	}
	s.paused.Store(key, pullResult{image: image, err: err, until: time.Now().Add(pause)})
	return image, err
}

func (s *Store) pullNow(ctx context.Context, name string, flags []string, login []byte) (unit.Image, error) {
	before, err := command.Output(ctx, podmanhost.Timeout, "podman", "images", "--quiet", "--no-trunc")
	if err != nil {
		return unit.Image{}, fmt.Errorf("list images: %w", err)
	}
	id, err := s.pullWithLogins(ctx, name, flags, login)
	if err != nil {
		return unit.Image{}, err
	}
	found, err := Inspect(ctx, id)
	if err != nil || found.ID == "" {
		return unit.Image{}, cmp.Or(err, fmt.Errorf("image %s is gone after its pull", name))
	}
	_, tag := SplitName(name)
	if bytes.Contains(before, []byte(found.ID)) {
		tag = ""
	}
	image, err := s.hold(ctx, found, found.repository(name), tag)
	image.Pulled = true
	return image, err
}

// pullWithLogins tries the login of the cluster, and then the logins of the machine, which the first one hides.
// Only Podman knows which registry or mirror a name leads to.
func (s *Store) pullWithLogins(ctx context.Context, name string, flags []string, login []byte) (id string, err error) {
	if len(login) == 0 {
		id, err = runPull(ctx, name, flags)
		if lack, ok := errors.AsType[*unit.LackError](err); ok && needsLogin().MatchString(lack.Reason) {
			lack.Reason += "; for a private image, set the secret registry-auth"
		}
		return id, err
	}
	file, err := os.CreateTemp(s.dir, ".login-")
	if err != nil {
		return "", err
	}
	defer os.Remove(file.Name())
	_, err = file.Write(login)
	if err := errors.Join(err, file.Close()); err != nil {
		return "", err
	}
	id, err = runPull(ctx, name, append([]string{"--authfile=" + file.Name()}, flags...)) // the flags of the unit win
	if _, isLack := errors.AsType[*unit.LackError](err); !isLack || anyLogin().MatchString(err.Error()) {
		return id, err
	}
	id, again := runPull(ctx, name, flags)
	if again != nil && needsLogin().MatchString(again.Error()) {
		return "", err
	}
	return id, again
}

// runPull returns the ID of the image. Podman would wait for minutes at a rate limit, and tells it only in its debug log.
func runPull(ctx context.Context, name string, flags []string) (string, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var id bytes.Buffer
	reason := fmt.Sprintf("pull %s: the registry answers 429 Too Many Requests; a login may have a higher limit", name)
	log := &pullLog{onLimit: func() { cancel(&unit.LackError{Reason: reason}) }}
	argv := slices.Concat([]string{"podman", "pull", "--quiet", "--log-level=debug"}, flags, []string{name})
	err := command.Stream{Out: &id, Err: log, Silence: silence.Limit}.Run(ctx, pullTimeout, argv...)
	exit, hasRun := errors.AsType[*exec.ExitError](err)
	switch {
	case errors.Is(err, silence.ErrStalled):
		err = fmt.Errorf("pull %s: %w", name, err)
	case hasRun && exit.Exited():
		err = &unit.LackError{Reason: fmt.Sprintf("pull %s: %s", name, cmp.Or(strings.TrimSpace(log.message+string(log.rest)), exit.Error()))}
	case hasRun: // without the log
		err = fmt.Errorf("pull %s: %w", name, exit)
	}
	return strings.TrimSpace(id.String()), err
}

// pullLog reads the standard error of a pull.
type pullLog struct {
	onLimit func()
	limits  int
	message string // from the last "Error: " on, without the lines of the log
	rest    []byte // an unfinished line
}

// maxLimits is the answer with status 429 at which a pull ends. Podman has waited six seconds by then.
const maxLimits = 3

func (l *pullLog) Write(p []byte) (int, error) {
	l.rest = append(l.rest, p...)
	for {
		line, rest, isComplete := bytes.Cut(l.rest, []byte("\n"))
		if !isComplete {
			return len(p), nil
		}
		l.rest = rest
		switch text := string(line); {
		case strings.HasPrefix(text, "Error: "):
			l.message = text + "\n"
		case !strings.HasPrefix(text, "time="):
			l.message += text + "\n"
		case strings.Contains(text, "Too many requests to "):
			l.limits++
			if l.limits == maxLimits {
				l.onLimit()
			}
		}
	}
}
