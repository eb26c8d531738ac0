//go:build linux

package transfer

import (
	"fmt"
	"strings"
	"testing"
)

func TestThePoolTakesByDefaultOnlyWhatItServesWell(t *testing.T) {
	const gib = 1 << 30
	for _, c := range []struct {
		size, poolRoom, ownRoom int64
		want                    string
	}{
		{0, 15 * gib, 15 * gib, "<nil>"},
		{3 * gib, 15 * gib, 15 * gib, "<nil>"},
		{0, 3 * gib, 3 * gib, "should have room for 4096 MiB, and has 3072 MiB"},
		{4 * gib, 15 * gib, 15 * gib, "should have room for 16384 MiB"},
		{50 * gib, 900 * gib, 900 * gib, "a copy of 50 GiB would stop the units for long"},
		{0, 15 * gib, 900 * gib, "the disk of the volumes has 900 GiB free, and the pool only 15 GiB"},
	} {
		if got := fmt.Sprint(judgeEntry(c.size, c.poolRoom, c.ownRoom)); !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
