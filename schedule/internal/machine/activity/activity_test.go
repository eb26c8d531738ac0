package activity

import (
	"testing"
	"time"
)

func TestWhatCountsAsWork(t *testing.T) {
	for name, c := range map[string]struct {
		sample         Sample
		worked, toiled bool
	}{
		"nothing":                       {},
		"a loop around sleep":           {sample: Sample{CPU: 20 * time.Millisecond}},
		"a runtime that wakes a thread": {sample: Sample{Writes: 1, WrittenBytes: 8}},
		"an idle pool":                  {sample: Sample{Clients: []Client{{Sent: time.Minute, Received: 59 * time.Second}}}},
		"a line in the log":             {sample: Sample{Writes: 1, WrittenBytes: 20}, worked: true},
		"a row each second":             {sample: Sample{Clients: []Client{{Sent: time.Second, Received: time.Second / 2}}}, worked: true},
		"a query right after an answer": {sample: Sample{Clients: []Client{{Sent: time.Minute, Received: time.Minute}}}, worked: true},
		"a database behind a socket":    {sample: Sample{HasUnknownServer: true}, worked: true},
		"a long query":                  {sample: Sample{Clients: []Client{{Sent: time.Minute, Received: time.Hour}}}, worked: true, toiled: true},
		"a compiler":                    {sample: Sample{CPU: time.Second}, worked: true, toiled: true},
		"an import":                     {sample: Sample{DiskBytes: 4096, Writes: 1, WrittenBytes: 100}, worked: true, toiled: true},
		"an import into a mapped file":  {sample: Sample{DiskBytes: 1 << 20}, worked: true, toiled: true},
		"a worker that touches a file":  {sample: Sample{DiskBytes: 12288}},
	} {
		worked, toiled := c.sample.HasWorked(Sample{}, 5*time.Second), c.sample.HasToiled(Sample{}, 5*time.Second)
		if worked != c.worked || toiled != c.toiled {
			t.Errorf("%s: got %v and %v, want %v and %v", name, worked, toiled, c.worked, c.toiled)
		}
	}
}
