//go:build linux

package systemd

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// A precondition is the last line of a unit's file in Dir, so it goes with that file.
const preconditionHead = "\n# Precondition from the Runner\n[Service]\n"

// addedPrecondition matches what withPrecondition adds to a file.
var addedPrecondition = regexp.MustCompile(regexp.QuoteMeta(preconditionHead) + `(.*)\n\z`)

func withPrecondition(text, line string) string {
	text = addedPrecondition.ReplaceAllString(text, "")
	if line == "" {
		return text
	}
	return text + preconditionHead + line + "\n"
}

func preconditionIn(text string) string {
	if match := addedPrecondition.FindStringSubmatch(text); match != nil {
		return match[1]
	}
	return ""
}

// Precondition returns the line of the last SetPrecondition for a loaded service, or "".
func (r *Runner) Precondition(name string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if u := r.units[name]; u != nil {
		return u.precondition
	}
	return ""
}

// SetPrecondition adds a line, such as "ExecCondition=...", to a loaded service until its Unload. It replaces the
// line of an earlier call, and "" removes that line. The service keeps its hash, and keeps running.
func (r *Runner) SetPrecondition(ctx context.Context, name, line string) error {
	if strings.ContainsAny(line, "\r\n") {
		return fmt.Errorf("the precondition of %s has several lines", name)
	}
	u, err := r.writePrecondition(ctx, name, line)
	if err != nil {
		return &unit.RunError{Op: "load", Unit: name, Err: err}
	}
	r.files.Lock() // a second turn, so that one reload serves all calls that have waited meanwhile
	defer r.files.Unlock()
	ctx = context.WithoutCancel(ctx) // systemd must get what the file has
	if b := r.connection(); needsReload(ctx, b, []string{name}) {
		if err := b.ReloadContext(ctx); err != nil {
			return fmt.Errorf("reload unit files: %w", err)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	u.precondition = preconditionIn(u.text)
	return nil
}

func (r *Runner) writePrecondition(ctx context.Context, name, line string) (*loaded, error) {
	r.files.Lock()
	defer r.files.Unlock()
	if err := ctx.Err(); err != nil { // a later call may have been faster
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	u := r.units[name]
	if u == nil {
		return nil, unit.ErrNotLoaded
	}
	text := withPrecondition(u.text, line)
	if err := writeFile(r.path(name), text); err != nil {
		return nil, err
	}
	u.text = text
	return u, nil
}
