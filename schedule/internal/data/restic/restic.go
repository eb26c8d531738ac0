//go:build linux

// Package restic runs the program restic, from version 0.14.
//
//	restic.go    the calls of the program, and the care of the repository
//	snapshot.go  saves and lists backups
//	order.go     tells which backup is the latest
//	thin.go      deletes old backups
//	image.go     keeps an image while a backup names it
//	restore.go   reads a backup, and names the files that it has lost
//	inplace.go   saves folders that are in no snapshot
//
// Only the calls that write take a lock. So a restore needs no right to write, and waits for no dead machine.
package restic

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	// FirstHistory is the history of a cluster that no restore has made. A history is a host name for restic. All
	// machines of a cluster use the same one, so that each continues the backups of the others.
	FirstHistory = "strake"

	// reachLimit is the time for a small request. restic itself would retry for a quarter of an hour.
	reachLimit = time.Minute
	// lockLimit is the longest wait for another restic.
	lockLimit = time.Hour
	// thinningLimit replaces it in Thin, which can wait for another time.
	thinningLimit = 20 * time.Second

	// features keeps the device number of a clone out of the backup. Else restic stores all folders again each time.
	features = "RESTIC_FEATURES=device-id-for-hardlinks"
)

var (
	// ErrUnreachable means that this machine cannot open the repository. A retry is safe.
	ErrUnreachable = errors.New("the repository is unreachable")
	// ErrNoBackup means that no backup has the tag that Find looks for.
	ErrNoBackup = errors.New("the repository has no backup")
	// ErrLocked means that another restic has a lock. One that has died keeps it for half an hour. A retry is safe.
	ErrLocked = errors.New("the repository is locked")
	// ErrDamaged means that the repository has lost data. New backups there may depend on the same data.
	ErrDamaged = errors.New("the repository is damaged")
)

// Repository has all that restic needs. It is stored as JSON.
type Repository struct {
	Address  string   `json:"address"`
	Env      []string `json:"env,omitempty"` // NAME=VALUE
	Password string   `json:"password"`
	// CacheDir is for this machine. Default: no cache.
	CacheDir string `json:"-"`
	// ClocksAgree reports whether all machines have the same time. restic judges a lock by its age, so with a wrong clock
	// it would remove a live one, and prune the data of a running backup. Default: they agree.
	ClocksAgree func(context.Context) bool `json:"-"`

	wrapper  []string      // runs restic, see bindCommand
	patience time.Duration // with a lock; 0 is lockLimit
	silence  time.Duration // 0 is silence.Limit
}

// Check returns an error if this machine lacks restic.
func Check() error {
	if _, err := exec.LookPath("restic"); err != nil {
		return errors.New("restic is not installed")
	}
	return nil
}

var userInfo = regexp.MustCompile(`(://[^/:@\s]*):[^/\s]*@`)

// Redact removes the passwords from the URLs in a text.
func Redact(text string) string { return userInfo.ReplaceAllString(text, "$1:PASSWORD@") }

// Reach returns nil if the repository exists, and the password opens it. An error matches ErrUnreachable.
func (r Repository) Reach(ctx context.Context) error {
	if err := r.run(ctx, reachLimit, command.Stream{}, "cat", "config", "--no-lock"); err != nil {
		return kindError{err, ErrUnreachable}
	}
	return nil
}

// Init creates the repository unless it exists.
func (r Repository) Init(ctx context.Context) error {
	err := r.run(ctx, reachLimit, command.Stream{}, "init")
	if err != nil && strings.Contains(err.Error(), "already") {
		return r.Reach(ctx)
	}
	return err
}

// Forget deletes one backup. Thin frees its space.
func (r Repository) Forget(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*reachLimit) // also for the lock
	defer cancel()
	return r.forget(ctx, id)
}

// forget notices a refusal, after which version 0.18.0 exits with 0.
func (r Repository) forget(ctx context.Context, args ...string) error {
	var complaints strings.Builder
	err := r.run(ctx, command.NoLimit, command.Stream{Err: &complaints}, append([]string{"forget"}, args...)...)
	if err == nil && strings.Contains(complaints.String(), "unable to remove") {
		return failure("forget", complaints.String())
	}
	return err
}

// Verify checks the structure of all backups. The error matches ErrDamaged if restic finds a fault.
func (r Repository) Verify(ctx context.Context) error {
	var complaints strings.Builder
	// A backup beside the check does no harm: restic lists the snapshots before the index, and the index before the data.
	err := r.run(ctx, command.NoLimit, command.Stream{Err: &complaints}, "check", "--no-lock")
	if err != nil && damage.MatchString(complaints.String()) {
		return kindError{err, ErrDamaged}
	}
	return err
}

// damage matches what restic says about bad or missing data, and not what it says about a bad connection.
var damage = regexp.MustCompile(`ciphertext verification failed|(wrong|invalid) data returned|[Uu]nknown blob|` +
	`not found in (the )?(repository|index)|does not exist|too short|unexpected file size|` +
	`/data/\w\w/\w{64}: (no such file|input/output error)`)

func hostFlag(history string) string { return "--host=" + cmp.Or(history, FirstHistory) }

// run waits while another restic has locked the repository, and removes the locks of dead ones.
func (r Repository) run(ctx context.Context, limit time.Duration, s command.Stream, args ...string) error {
	if err := Check(); err != nil {
		return err
	}
	if _, address, _ := strings.Cut(r.Address, ":"); strings.Contains(address, "://") {
		if _, err := url.Parse(address); err != nil { // restic would quote a password that Redact cannot find
			return errors.New("the URL of the repository is invalid: escape special characters in its password, such as / with %2F")
		}
	}
	s.Grace = 10 * time.Second // to remove its lock
	s.Silence = cmp.Or(r.silence, silence.Limit)
	s.Env = slices.Concat([]string{"GOGC=50"}, s.Env, r.Env, []string{
		"RESTIC_REPOSITORY=" + r.Address, "RESTIC_PASSWORD=" + r.Password, "TZ=UTC",
		"RESTIC_REPOSITORY_FILE=", "RESTIC_PASSWORD_FILE=", "RESTIC_PASSWORD_COMMAND=",
	})
	argv := slices.Concat([]string{"nice"}, r.wrapper, []string{"restic", "--quiet", "--no-cache"})
	if r.CacheDir != "" {
		argv = append(argv[:len(argv)-1], "--cleanup-cache", "--cache-dir="+r.CacheDir)
	}
	for end := time.Now().Add(cmp.Or(r.patience, lockLimit)); ; {
		err := s.Run(ctx, limit, slices.Concat(argv, args)...)
		if err == nil {
			return nil
		}
		failed := failure(args[0], strings.TrimPrefix(err.Error(), "nice "))
		if !strings.Contains(err.Error(), "already locked") {
			return failed
		}
		if time.Now().After(end) || wait.Sleep(ctx, 3*time.Second) != nil {
			return kindError{failed, ErrLocked}
		}
		if r.ClocksAgree != nil && !r.ClocksAgree(ctx) {
			continue
		}
		if err := r.run(ctx, reachLimit, command.Stream{}, "unlock"); err != nil {
			return err
		}
	}
}

// exitError matches the last words of a restic from version 0.18 on, if it has the flag --json.
var exitError = regexp.MustCompile(`\{"message_type":"exit_error".*\}`)

// clearLine is what restic prints before it reports a signal, also without a terminal.
const clearLine = "\x1b[2K"

// failure returns one short line without passwords.
func failure(subcommand, text string) error {
	text = exitError.ReplaceAllStringFunc(text, func(line string) string {
		var e struct{ Message string }
		_ = json.Unmarshal([]byte(line), &e) // the line stays as it is
		return cmp.Or(e.Message, line)
	})
	text = strings.ReplaceAll(text, clearLine, "")
	return fmt.Errorf("restic %s: %.400s", subcommand, strings.Join(strings.Fields(Redact(text)), " "))
}

// kindError has the text of its error, and also matches its kind.
type kindError struct {
	error
	kind error
}

func (e kindError) Unwrap() []error { return []error{e.error, e.kind} }

// lineWriter calls a function with each whole line.
type lineWriter struct {
	use  func(line string)
	rest []byte
}

func (w *lineWriter) Write(p []byte) (int, error) {
	w.rest = append(w.rest, p...)
	for {
		line, rest, isWhole := bytes.Cut(w.rest, []byte("\n"))
		if !isWhole {
			return len(p), nil
		}
		w.rest = rest
		w.use(string(line))
	}
}
