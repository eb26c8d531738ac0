package quadlet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/unit/internal/images"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// accountOf looks up the user of Owner=. It returns the zero value for root.
func accountOf(b podman.Bundle) (a podman.Account, err error) {
	if b.Owner == "" {
		return a, nil
	}
	u, err := user.Lookup(b.Owner)
	if err != nil {
		return a, fmt.Errorf("the owner %s is no user of the machine", b.Owner)
	}
	real := func(name string) string { target, _ := filepath.EvalSymlinks(name); return cmp.Or(target, name) }
	if home := b.Parts[0].Home; real(home) != real(filepath.Clean(u.HomeDir)) {
		return a, fmt.Errorf("the home of %s is not %s: set Owner=%[1]s:%[3]s", b.Owner, home, u.HomeDir)
	}
	a.Name, a.Group = u.Username, u.Gid
	if g, err := user.LookupGroupId(u.Gid); err == nil {
		a.Group = g.Name
	}
	var errUIDs, errGIDs error
	a.UIDs, errUIDs = rangesOf(u, u.Uid, "/etc/subuid")
	a.GIDs, errGIDs = rangesOf(u, u.Gid, "/etc/subgid")
	return a, cmp.Or(errUIDs, errGIDs)
}

// rangesOf returns an ID of a user, and then the user's ranges in a file, see subuid(5).
func rangesOf(u *user.User, own, file string) ([]podman.Range, error) {
	id, errID := strconv.Atoi(own)
	text, errFile := os.ReadFile(file)
	ranges := []podman.Range{{First: id, Count: 1}}
	for line := range strings.Lines(string(text)) {
		var r podman.Range
		name, rest, _ := strings.Cut(line, ":")
		if _, err := fmt.Sscanf(rest, "%d:%d", &r.First, &r.Count); err == nil && r.Count > 0 && (name == u.Username || name == u.Uid) {
			ranges = append(ranges, r)
		}
	}
	if len(ranges) == 1 || errID != nil {
		return nil, errors.Join(fmt.Errorf("the owner %s has no IDs in %s", u.Username, file), errID, errFile)
	}
	return ranges, nil
}

// imageHasUser reports whether the image of a container has a USER. It returns false for an image that is
// not on the machine yet. It always returns false for a .build file, so that all machines give the same answer.
func imageHasUser(ctx context.Context, b podman.Bundle, p podman.Part, pinned map[string]string) (bool, error) {
	name := imageNameOf(b, p)
	if name == "" {
		return false, nil
	}
	found, err := images.Inspect(ctx, cmp.Or(pinned[name], name))
	return found.User != "", err
}
