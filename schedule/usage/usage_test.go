package usage_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

// script returns one reading for each sample. A nil reading is an error, and the last reading repeats.
type script []map[string]unit.Usage

func (s *script) Usage(context.Context) (map[string]unit.Usage, error) {
	next := (*s)[0]
	if len(*s) > 1 {
		*s = (*s)[1:]
	}
	if next == nil {
		return nil, errors.New("broken")
	}
	return next, nil
}

func TestTheHistoryHasGapsInsteadOfZerosAndEndsAfterAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		used := func(seconds time.Duration, memory int64) unit.Usage {
			return unit.Usage{CPU: seconds * time.Second, Memory: memory}
		}
		var r usage.Recorder
		go r.Run(t.Context(), &script{
			{"web": used(100, 1)},
			{"web": used(105, 2), "job": used(1, 9)},
			{"web": used(135, 3), "job": used(1, 9)},
			{"web": used(2, 4)}, // after a restart
			nil,
			{"web": used(8, 5)},
		})
		time.Sleep(4*usage.Interval + 10*time.Second)
		h := r.History()
		const want = "[4m10s 4m5s 3m5s 2m5s 1m5s 5s] map[job:{[-1 -1 0 -1 -1 -1] [-1 9 9 -1 -1 -1]} web:{[-1 1000 500 -1 -1 -1] [1 2 3 4 -1 5]}]"
		if got := fmt.Sprint(h.Ages, h.Units); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
		if runtime.GOOS == "linux" && (h.Total.CPU < 1000 || h.Used.Memory <= 0 || h.Used.Memory > h.Total.Memory || h.Used.Disk <= 0 || h.Used.Disk > h.Total.Disk) {
			t.Errorf("the machine uses %+v of %+v", h.Used, h.Total)
		}

		time.Sleep(usage.Span)
		if h = r.History(); len(h.Units) != 1 || len(h.Units["web"].CPU) != len(h.Ages) || h.Ages[0] != usage.Span+5*time.Second {
			t.Errorf("after an hour, got the ages %v and the units %v", h.Ages, h.Units)
		}
	})
}
