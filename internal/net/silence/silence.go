// Package silence ends a transfer that has stalled. A limit on its whole time would be too short for much data, or too
// long for a dead connection.
package silence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"
)

// Limit is the usual time for which a transfer may stand still. A sender may first have to list or flush its files.
const Limit = 5 * time.Minute

// ErrStalled is the cause of the end of a transfer.
var ErrStalled = errors.New("timeout: no data has moved")

// Watchdog ends the context of a transfer. It is safe for concurrent use.
type Watchdog struct {
	limit  time.Duration
	timer  *time.Timer
	cancel context.CancelCauseFunc
}

// Watch returns a context that ends with ErrStalled if the Watchdog gets no sign of life within the limit. Call Stop at the end.
func Watch(ctx context.Context, limit time.Duration) (context.Context, *Watchdog) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() { cancel(fmt.Errorf("%w for %v", ErrStalled, limit)) })
	return ctx, &Watchdog{limit, timer, cancel}
}

// Stop ends the context.
func (w *Watchdog) Stop() {
	w.timer.Stop()
	w.cancel(nil)
}

// Feed is a sign of life.
func (w *Watchdog) Feed() { w.timer.Reset(w.limit) }

// Reader returns a reader whose each read is a sign of life.
func (w *Watchdog) Reader(r io.Reader) io.Reader { return reader{r, w, w.limit} }

// Upload is Reader for the body of a request. After its end, the receiver has four times the limit to store it, and to answer.
func (w *Watchdog) Upload(r io.Reader) io.Reader { return reader{r, w, 4 * w.limit} }

type reader struct {
	io.Reader
	watchdog *Watchdog
	afterEnd time.Duration
}

func (r reader) Read(p []byte) (int, error) {
	r.watchdog.Feed()
	n, err := r.Reader.Read(p)
	if err == io.EOF {
		r.watchdog.timer.Reset(r.afterEnd)
	}
	return n, err
}
