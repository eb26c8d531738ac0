package logs

import (
	"context"
	"iter"
	"sync"
)

// readAhead is the number of lines that Merge keeps of each log.
const readAhead = 256

// Merge reads some logs at once, and yields their lines by time. Each log keeps its own order. An error does not end
// the other logs. The context of the logs ends when the caller stops.
func Merge[T any](ctx context.Context, count int, read func(ctx context.Context, i int) iter.Seq[Line[T]]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		var readers sync.WaitGroup
		defer readers.Wait()
		defer cancel()
		stopped := make(chan struct{})
		defer close(stopped)
		logs := make([]chan Line[T], count)
		for i := range logs {
			logs[i] = make(chan Line[T], readAhead)
			readers.Go(func() {
				defer close(logs[i])
				for l := range read(ctx, i) {
					select {
					case logs[i] <- l:
					case <-stopped:
						return
					}
				}
			})
		}
		heads := make([]Line[T], count)
		isOpen := make([]bool, count)
		for i := range logs {
			heads[i], isOpen[i] = <-logs[i]
		}
		for {
			first := -1
			for i, head := range heads {
				if isOpen[i] && (first < 0 || head.Time.Before(heads[first].Time)) {
					first = i
				}
			}
			if first < 0 || !yield(heads[first].Value, heads[first].Err) {
				return
			}
			heads[first], isOpen[first] = <-logs[first]
		}
	}
}
