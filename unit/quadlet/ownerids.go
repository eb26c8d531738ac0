package quadlet

import (
	"fmt"
	"os"
	"os/user"
	"slices"
	"strings"

	"github.com/strakeproject/strake/unit/internal/podman"
)

// ownerIDsFact has the users who can be an Owner=, with commas between them. An entry looks like
// "ann=UID 1000 with 100000-165535; GID 1000 with 100000-165535".
const ownerIDsFact = "owner-ids"

// maxOwners bounds the size of ownerIDsFact, and the time to find it.
const maxOwners = 200

// ownerIDs returns ownerIDsFact for the first users in /etc/subuid.
func ownerIDs() string {
	text, _ := os.ReadFile("/etc/subuid") // without the file, no user can be an owner
	var names, entries []string
	for line := range strings.Lines(string(text)) {
		name, _, _ := strings.Cut(line, ":")
		if len(names) < maxOwners && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	for _, name := range names {
		u, err := user.Lookup(name)
		if err != nil {
			u, err = user.LookupId(name)
		}
		if err != nil {
			continue // the entry "containers" is for UserNS=auto
		}
		uids, errUIDs := rangesOf(u, u.Uid, "/etc/subuid")
		gids, errGIDs := rangesOf(u, u.Gid, "/etc/subgid")
		if errUIDs == nil && errGIDs == nil {
			entries = append(entries, fmt.Sprintf("%s=UID %s; GID %s", u.Username, describeIDs(uids), describeIDs(gids)))
		}
	}
	return strings.Join(entries, ",")
}

// describeIDs keeps the order of the ranges, which decides the IDs in a container.
func describeIDs(ranges []podman.Range) string {
	text := fmt.Sprint(ranges[0].First, " with")
	for _, r := range ranges[1:] {
		text += fmt.Sprintf(" %d-%d", r.First, r.First+r.Count-1)
	}
	return text
}
