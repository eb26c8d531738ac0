package unit_test

import (
	"fmt"
	"strings"
	"testing"
)

func TestCopiesAndFailover(t *testing.T) {
	const db = "[Container]\nImage=db\nVolume=rows:/rows\n[X-Fleet]\n"
	for _, c := range [][3]string{
		{"db.container", db + "Copies=1", "1 0s <nil>"},
		{"db.container", db + "Failover=2min\nCopies=3", "3 2m0s <nil>"},
		{"db.container", db + "Copies=two", `line 5: Copies "two" is not a number from 0 to 9`},
		{"db.container", db + "Copies=-1", `line 5: Copies "-1" is not a number`},
		{"db.container", db + "Copies=1\nFailover=2min", "line 6: Failover needs Copies=2"},
		{"db.container", db + "Copies=2\nFailover=5s", `line 6: Failover "5s" is not a time from 20s to 7d`},
		{"db.container", db + "Copies=2\nFailover=yes", `line 6: Failover "yes" is not a time`},
		{"db.container", db + "Copies=2\nGlobal=yes", "line 5: Copies cannot be used with Global"},
		{"db.container", db + "Copies=2\nPin=no", "line 5: Copies cannot be used with Pin=no"},
		{"a.service", "[Service]\nStateDirectory=a\n[X-Fleet]\nCopies=2", "line 4: Copies needs Pin=first"},
		{"a.service", "[Service]\nStateDirectory=a\n[X-Fleet]\nCopies=2\nPin=first", "2 0s <nil>"},
	} {
		o, _, err := serviceOptions(t, c[0], c[1])
		if got := fmt.Sprint(o.Copies, o.Failover, err); !strings.Contains(got, c[2]) {
			t.Errorf("%q: got %s, want %s", c[1], got, c[2])
		}
	}
}
