//go:build linux

package machines_test

import (
	"fmt"
	"strings"
	"testing"
)

func TestARollbackGoesBackToEachOfFiveReleases(t *testing.T) {
	m := bootPools(t, 1, quickCopies).unpack("releases.txtar")
	forRelease := func(number int, text string) { transcript(t, m, strings.ReplaceAll(text, "{N}", fmt.Sprint(number))) }

	transcript(t, m, "\n$ ./strake up")
	for number := 1; number <= 5; number++ {
		forRelease(number, `
$ ./release.sh {N} && ./state.sh >state{N} && ./rows.sh >rows{N} && cat state{N} rows{N}
^Release {N} of shop$
^key{N}$
^\({N} rows?\)$`)
	}
	transcript(t, m, `
$ mv shop elsewhere && podman inspect --format '{{.State.StartedAt}}' shop-db-1 >started

# Two people go back at the same time.
$ fleetctl rollback shop & fleetctl rollback shop; wait; fleetctl releases --no-legend --fields=number,cause,outcome shop | tail -2 | xargs
^5 apply succeeded 6 rollback succeeded$
$ ./state.sh | diff state4 -`)
	for _, number := range []int{3, 2, 1} {
		forRelease(number, `
$ fleetctl rollback shop {N} && ./state.sh | diff state{N} - && ./rows.sh | diff rows5 -`)
	}
	transcript(t, m, `
$ podman inspect --format '{{.State.StartedAt}}' shop-db-1 | diff started -`)
	for _, number := range []int{4, 3, 2, 1, 5} {
		forRelease(number, `
$ fleetctl rollback shop {N} --data --yes && ./state.sh | diff state{N} - && ./rows.sh | diff rows{N} -`)
	}
	transcript(t, m, `
$ fleetctl apply --compose --name shop elsewhere
^Nothing to change$
$ eventually strake status
^Everything runs as desired`)
}
