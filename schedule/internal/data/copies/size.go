//go:build linux

package copies

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file counts the bytes of volumes and snapshots, only when a user asks. A count that takes long goes on after
// the request, so that the next request finds its result.

const (
	// sizePatience is the time for which a request waits for a count. It then takes the result of the last one.
	sizePatience = 3 * time.Second
	// countLimit ends a count, and countLife is the time for which a machine remembers its result.
	countLimit = 30 * time.Minute
	countLife  = 24 * time.Hour
	// countRest is the number of its own durations for which a count is not repeated.
	countRest = 10
	maxCounts = 4
	// placesPerRequest keeps a request below the limit for its header.
	placesPerRequest = 50
)

// Scales counts bytes. transfer.Pooled implements and documents it.
type Scales interface {
	Measure(ctx context.Context, v unit.Volume) (int64, error)
	MeasureIn(ctx context.Context, name, volume string) (int64, error)
	MeasureFormer(ctx context.Context, v unit.Volume) (int64, error)
}

// count is what a machine knows about the size of a place. Its fields are guarded by Keeper.mu.
type count struct {
	bytes   int64
	isKnown bool
	due     time.Time     // of the next count
	running chan struct{} // closed at the end of a count; nil if none runs
}

// Sizes asks the machines of some places. It takes at most a few seconds.
func (k *Keeper) Sizes(ctx context.Context, places []record.DataPlace) record.Sizes {
	ctx, cancel := context.WithTimeout(ctx, 2*sizePatience)
	defer cancel()
	byMachine := map[string][]record.DataPlace{}
	for _, p := range places {
		byMachine[p.Machine] = append(byMachine[p.Machine], p)
	}
	all := record.Sizes{}
	var mu sync.Mutex
	var asking sync.WaitGroup
	for machine, places := range byMachine {
		for some := range slices.Chunk(places, placesPerRequest) {
			asking.Go(func() {
				found := k.askForSizes(ctx, machine, some)
				mu.Lock()
				defer mu.Unlock()
				maps.Copy(all, found)
			})
		}
	}
	asking.Wait()
	return all
}

func (k *Keeper) askForSizes(ctx context.Context, machine string, places []record.DataPlace) record.Sizes {
	request, _ := json.Marshal(places) // cannot fail
	answer, err := k.ask(ctx, machine, 2*sizePatience, url.Values{"group": {""}, "sizes": {string(request)}})
	var known map[int]int64
	if err != nil || json.Unmarshal([]byte(answer), &known) != nil { // the machine is down
		return nil
	}
	found := record.Sizes{}
	for i, p := range places {
		if bytes, ok := known[i]; ok {
			found[p] = bytes
		}
	}
	return found
}

// serveSizes writes the known sizes by the index of their place.
func (k *Keeper) serveSizes(ctx context.Context, w io.Writer, request string) error {
	var places []record.DataPlace
	if err := json.Unmarshal([]byte(request), &places); err != nil {
		return err
	}
	counts := map[int]*count{}
	var running []chan struct{}
	for i, p := range places {
		measure := k.measurer(p)
		if measure == nil {
			continue
		}
		var ended chan struct{}
		if counts[i], ended = k.beginCount(ctx, p, measure); ended != nil {
			running = append(running, ended)
		}
	}
	waiting, cancel := context.WithTimeout(ctx, sizePatience)
	defer cancel()
	for _, ended := range running {
		select {
		case <-ended:
		case <-waiting.Done():
		}
	}
	known := map[int]int64{}
	k.mu.Lock()
	for i, c := range counts {
		if c.isKnown {
			known[i] = c.bytes
		}
	}
	k.mu.Unlock()
	return json.NewEncoder(w).Encode(known)
}

type measureFunc func(context.Context) (int64, error)

// measurer returns nil unless a place is a snapshot, or has a record on this machine.
func (k *Keeper) measurer(p record.DataPlace) measureFunc {
	if parse(p.Snapshot).name != "" {
		return func(ctx context.Context) (int64, error) {
			defer k.pin(p.Snapshot)()
			return k.Disk.MeasureIn(ctx, p.Snapshot, "")
		}
	}
	cache := k.cache.Load()
	if cache == nil {
		return nil
	}
	v, isRecorded := record.FindVolume(cache.Volumes(), p.Volume, k.self)
	if !isRecorded {
		return nil
	}
	files, _ := v.Place()
	files.Name = v.Name
	switch g := cache.VolumeGroups().Of(v.Name, k.self); {
	case p.IsFormer:
		return func(ctx context.Context) (int64, error) { return k.Disk.MeasureFormer(ctx, files) }
	case g.ID != "":
		return func(ctx context.Context) (int64, error) { return k.Disk.MeasureIn(ctx, liveOf(g), v.Name) }
	}
	return func(ctx context.Context) (int64, error) {
		bytes, err := k.Disk.Measure(ctx, files)
		if v.Forgotten && errors.Is(err, fs.ErrNotExist) {
			return 0, nil
		}
		return bytes, err
	}
}

// beginCount starts a count if one is due. It returns count.running.
func (k *Keeper) beginCount(ctx context.Context, p record.DataPlace, measure measureFunc) (*count, chan struct{}) {
	s := parse(p.Snapshot)
	if s.kind == "snap" { // the next copy replaces it soon, and has about its size
		p.Snapshot = s.group
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	maps.DeleteFunc(k.counts, func(_ record.DataPlace, c *count) bool { return c.running == nil && time.Since(c.due) > countLife })
	if k.counts[p] == nil {
		k.counts[p] = &count{}
	}
	c := k.counts[p]
	isFinal := c.isKnown && (s.kind == "kept" || s.kind == "undo")
	if c.running == nil && !isFinal && !time.Now().Before(c.due) {
		c.running = make(chan struct{})
		go k.count(context.WithoutCancel(ctx), c, measure)
	}
	return c, c.running
}

func (k *Keeper) count(ctx context.Context, c *count, measure measureFunc) {
	ctx, cancel := context.WithTimeout(ctx, countLimit)
	defer cancel()
	var bytes int64
	var took time.Duration
	err := holding(ctx, k.countTurns, func() (err error) {
		begin := time.Now()
		bytes, err = measure(ctx)
		took = time.Since(begin)
		return err
	})
	k.mu.Lock()
	defer k.mu.Unlock()
	c.bytes = bytes
	c.isKnown = err == nil
	c.due = time.Now().Add(countRest * took)
	close(c.running)
	c.running = nil
}
