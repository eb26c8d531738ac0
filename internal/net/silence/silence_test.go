package silence_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/net/silence"
)

func TestOnlySilenceEndsATransfer(t *testing.T) {
	for name, c := range map[string]struct {
		watch func(*silence.Watchdog, io.Reader) io.Reader
		want  time.Duration
	}{
		"a download": {(*silence.Watchdog).Reader, time.Minute},
		"an upload":  {(*silence.Watchdog).Upload, 4 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, watchdog := silence.Watch(t.Context(), time.Minute)
			defer watchdog.Stop()
			slow := c.watch(watchdog, iotest.OneByteReader(strings.NewReader(strings.Repeat("x", 100))))
			for err := error(nil); err == nil; _, err = slow.Read(make([]byte, 8)) {
				time.Sleep(59 * time.Second)
			}
			end := time.Now()
			<-ctx.Done()
			if got := time.Since(end); got != c.want || !errors.Is(context.Cause(ctx), silence.ErrStalled) {
				t.Errorf("%s: got %v after %v, want a stall after %v", name, context.Cause(ctx), got, c.want)
			}
		})
	}
}
