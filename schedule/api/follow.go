package api

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

// This file has the stream of GET /status?follow=true. Each line is a whole Status. An empty line says that
// the last one still holds. The server ends the stream when it cannot tell.

const (
	// heartbeat is the time between two checks that the store has a quorum.
	heartbeat = time.Second
	// maxSilence is the time after which a stream without a line counts as dead.
	maxSilence = 15 * time.Second
	// rereadAfter limits the harm of a watch that hangs without an error.
	rereadAfter = 30 * time.Second
	// recheck is the pace of conditions that depend on the time, such as the end of a trial.
	recheck = 50 * time.Millisecond
	// pollInterval is the time between two requests to fleet 1.0.
	pollInterval = 250 * time.Millisecond
)

// FollowStatus yields the status, and again after each change, until ctx ends. The first one has all writes
// that have ended before the call. A slow caller gets the latest one, and may get one twice. All callers share
// one connection, and must not modify the status.
//
// An error means that the last status may be out of date: the connection is dead, or the store has no quorum.
// FollowStatus then tries again, unless the server has refused the request. It polls a server of fleet 1.0.
func (c *Client) FollowStatus(ctx context.Context) iter.Seq2[Status, error] {
	return func(yield func(Status, error) bool) {
		inbox := c.status.join(ctx)
		defer c.status.leave(inbox)
		for {
			select {
			case <-ctx.Done():
				return
			case u := <-inbox:
				if !yield(u.value, u.err) || isRefusal(u.err) {
					return
				}
			}
		}
	}
}

// WaitForStatus waits until the status meets a condition. It calls done with each status of FollowStatus, and
// again while time passes. A status may lag, so a new read with a quorum must confirm the result.
//
// If ctx ends, the error matches its cause, and names an outage that lasts. It returns the last error if the server
// refuses the request, or has given no status for maxOutage. Zero means no limit.
func (c *Client) WaitForStatus(ctx context.Context, maxOutage time.Duration, done func(Status) bool) error {
	inbox := c.status.join(ctx)
	defer func() { c.status.leave(inbox) }()
	var last update[Status]
	var again <-chan time.Time
	for isFresh, answered := true, time.Now(); ; {
		select {
		case <-ctx.Done():
			if last.err == nil {
				return context.Cause(ctx)
			}
			return errkind.WithLastCause(ctx, context.Cause(ctx), last.err.Error())
		case last = <-inbox:
		case <-again:
		}
		again = nil
		switch {
		case last.err != nil:
			if isRefusal(last.err) || maxOutage > 0 && time.Since(answered) >= maxOutage {
				return last.err
			}
		case !done(last.value):
			isFresh, answered, again = false, time.Now(), time.After(recheck)
		case isFresh:
			return nil
		default:
			c.status.leave(inbox)
			inbox, isFresh = c.status.join(ctx), true
		}
	}
}

// isRefusal reports whether a retry would fail, too.
func isRefusal(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Code < http.StatusInternalServerError
}

// receiveStatus is the source of the client's feed.
func (c *Client) receiveStatus(ctx context.Context, publish func(Status)) error {
	limit := max(maxSilence, c.timeout)
	stream, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(limit, func() { cancel(fmt.Errorf("no answer for %v", limit)) })
	defer silence.Stop()
	resp, err := c.request(stream, http.MethodGet, "status", url.Values{"follow": {"true"}}, nil)
	if err == nil {
		defer resp.Body.Close()
	}
	if isUnknownRoute(err) {
		cancel(nil)
		return c.pollStatus(ctx, publish)
	}
	if err != nil {
		return err
	}
	for lines := bufio.NewReader(resp.Body); ; {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return errkind.MarkIfSafe(fmt.Errorf("the stream of the status has ended: %w", err), true)
		}
		silence.Reset(limit)
		if len(line) == 1 {
			continue
		}
		var s Status
		if err := json.Unmarshal(line, &s); err != nil {
			return fmt.Errorf("GET status: invalid response: %w", err)
		}
		publish(s)
	}
}

// pollStatus stands in for the stream, which fleet 1.0 lacks.
func (c *Client) pollStatus(ctx context.Context, publish func(Status)) error {
	for {
		call, cancel := context.WithTimeout(ctx, time.Minute)
		s, err := c.collectStatus(call)
		cancel()
		if err != nil {
			return err
		}
		publish(s)
		if err := wait.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

func (s *Server) followStatus(w http.ResponseWriter, r *http.Request) error {
	inbox := s.status.join(r.Context())
	defer s.status.leave(inbox)
	var out *http.ResponseController
	var sent []byte
	for {
		var u update[[]byte]
		select {
		case <-r.Context().Done():
			return nil
		case u = <-inbox:
		}
		switch {
		case u.err != nil && out == nil:
			return u.err
		case u.err != nil:
			return nil // the next request gets the error
		case out == nil:
			out = beginStream(w)
		}
		_ = out.SetWriteDeadline(time.Now().Add(time.Minute)) // optional, like Flush
		if !bytes.Equal(u.value, sent) {
			_, _ = w.Write(u.value) // after an error, the next write fails, too
		}
		if _, err := w.Write([]byte("\n")); err != nil {
			return nil // the client has disconnected
		}
		sent = u.value
		_ = out.Flush()
	}
}

// watchStatus is the source of the server's feed. It publishes the status as JSON after each change, and
// again after each heartbeat.
func (s *Server) watchStatus(ctx context.Context, publish func([]byte)) error {
	doubted, err := s.findOutdated(ctx)
	if err != nil {
		return err
	}
	cache, err := s.reg.Follow(ctx, recordstore.Scope{States: true})
	if err != nil {
		return err
	}
	defer cache.Close()
	var status Status
	var line []byte
	beat, reread := time.Tick(heartbeat), time.After(rereadAfter)
	if len(doubted) > 0 { // the next run asks the machines again
		reread = time.After(heartbeat)
	}
	for isOutdated := true; ; {
		begin := time.Now()
		if isOutdated {
			level := status.Level
			if changes := cache.TakeChanges(); line == nil || changes.Machines != nil {
				if level, err = s.reg.Level(ctx); err != nil {
					return err
				}
			}
			_, rebalancing := cache.Rebalance()
			if status, err = s.statusOf(doubted.Judge(cache.Overview()), level, rebalancing); err != nil {
				return err
			}
			if line, err = json.Marshal(status); err != nil {
				return err
			}
		}
		publish(line)
		// Changes come in bursts, and a large cluster must not keep a core busy.
		_ = wait.Sleep(ctx, 20*time.Millisecond+2*time.Since(begin))
		select {
		case <-ctx.Done():
			return nil
		case <-reread:
			return nil
		case <-cache.Changed():
			isOutdated = true
		case <-beat:
			if _, err := s.reg.RebalancePending(ctx); err != nil { // the smallest read with a quorum
				return err
			}
			// Agents publish all that time does to a verdict. Only the rule for drains reads a clock.
			isOutdated = slices.ContainsFunc(slices.Collect(maps.Values(status.Machines)), func(m MachineStatus) bool { return m.Drain == DrainRunning })
		}
	}
}

// streamType is the content type of a response with one JSON object a line.
const streamType = "application/x-ndjson"

// beginStream sends the header of a response that lasts until the client disconnects.
func beginStream(w http.ResponseWriter) *http.ResponseController {
	out := http.NewResponseController(w)
	_ = out.SetReadDeadline(time.Time{}) // it would end the response
	w.Header().Set("Content-Type", streamType)
	_ = out.Flush() // optional: some writers cannot flush
	return out
}
