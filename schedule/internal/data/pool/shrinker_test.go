//go:build linux

package pool

import (
	"testing"
	"time"
)

func TestTheNextStepOfAShrink(t *testing.T) {
	const mib, gib = 1 << 20, 1 << 30
	now := time.Now()
	due := now.Add(-surplusDelay)
	empty := usage{size: 12 * gib, free: 12 * gib, unallocated: 11 * gib}
	atLimit := usage{size: 8 * gib, free: 6 * gib, outside: 5 * gib, unallocated: 2 * gib}
	for name, c := range map[string]struct {
		state     shrinker
		usage     usage
		want      step
		wantSince time.Time
	}{
		"a new surplus starts the delay": {
			usage: empty, wantSince: now,
		},
		"a young surplus waits": {
			state: shrinker{surplusSince: due.Add(time.Second)}, usage: empty, wantSince: due.Add(time.Second),
		},
		"an old surplus goes in steps": {
			state: shrinker{surplusSince: due}, usage: empty, want: step{size: 10*gib + 512*mib}, wantSince: due,
		},
		"a little more than half of the room is no surplus": {
			state: shrinker{surplusSince: due}, usage: atLimit,
		},
		"a shrink goes on to half of the room": {
			state: shrinker{surplusSince: due, hasBegun: true}, usage: atLimit, want: step{size: 7*gib + 512*mib}, wantSince: due,
		},
		"a shrink ends near its aim": {
			state: shrinker{surplusSince: due, hasBegun: true}, usage: usage{size: 8 * gib, free: 5*gib + 40*mib, outside: 5 * gib, unallocated: 2 * gib},
		},
		"the last room stays inside": {
			state: shrinker{surplusSince: due}, usage: usage{size: 110 * gib, free: 2 * gib, unallocated: gib},
		},
		"a guard delays the step but keeps the time": {
			state: shrinker{surplusSince: due, guards: 1}, usage: empty, wantSince: due,
		},
		"a send on an old kernel delays the step": {
			state: shrinker{surplusSince: due, sends: 1}, usage: empty, wantSince: due,
		},
		"a pause delays the step": {
			state: shrinker{surplusSince: due, pausedUntil: now.Add(time.Second)}, usage: empty, wantSince: due,
		},
		"a step leaves room for metadata": {
			state: shrinker{surplusSince: due}, usage: usage{size: 12 * gib, free: 9 * gib, unallocated: gib},
			want: step{size: 12*gib - 512*mib}, wantSince: due,
		},
		"sparse chunks are packed first": {
			state: shrinker{surplusSince: due}, usage: usage{size: 12 * gib, free: 9 * gib, unallocated: 520 * mib},
			want: step{pack: true}, wantSince: due,
		},
	} {
		state, got := c.state.next(c.usage, now)
		if got != c.want || !state.surplusSince.Equal(c.wantSince) {
			t.Errorf("%s: got %+v and a surplus since %v, want %+v and %v", name, got, state.surplusSince, c.want, c.wantSince)
		}
	}
}

func TestOnlyNewKernelsSendDuringARelocation(t *testing.T) {
	for release, want := range map[string]bool{"": false, "4.19.0": false, "5.15.0-91-generic": false, "5.16.0": true, "6.1.0-18-amd64": true} {
		if got := sendsDuringRelocation(release); got != want {
			t.Errorf("%q: got %v, want %v", release, got, want)
		}
	}
}
