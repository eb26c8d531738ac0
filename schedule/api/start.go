package api

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// RequestStart starts a launched unit where it has stopped or failed. fleet 1.0 ignores it.
func (c *Client) RequestStart(ctx context.Context, name string) error {
	return ignoreUnknownRoute(c.do(ctx, http.MethodPost, unitPath(name)+"/start", nil, nil, nil))
}

func (s *Server) requestStart(w http.ResponseWriter, r *http.Request, name string) error {
	states, _ := s.reg.States(r.Context(), name) // without them, the request counts as a change
	err := notFoundIfInvalid(s.reg.RequestStart(r.Context(), name))
	if len(states) == 0 || slices.ContainsFunc(states, func(u record.UnitState) bool { return !u.State.IsActive() }) {
		err = s.record(r, err, name, "started "+name+" again")
	}
	return sendResult(w, http.StatusAccepted, err)
}

// batch is the body of PUT and DELETE /hold.
type batch struct {
	Units []string `json:"units"`
}

// batchRenewal is a third of the time after which a batch ends by itself.
const batchRenewal = 10 * time.Second

// Together calls a function. The changes that it makes to these units take effect at the same time, when it returns.
// With fleet 1.0 they take effect one by one.
func (c *Client) Together(ctx context.Context, names []string, change func() error) error {
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return unit.CheckName(name) != nil })
	if len(names) < 2 {
		return change()
	}
	defer func() {
		releasing, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = c.do(releasing, http.MethodDelete, "hold", nil, batch{names}, nil) // the batch also ends by itself
	}()
	if err := ignoreUnknownRoute(c.do(ctx, http.MethodPut, "hold", nil, batch{names}, nil)); err != nil {
		return err
	}
	var renewals sync.WaitGroup
	defer renewals.Wait()
	changing, done := context.WithCancel(ctx)
	defer done()
	renewals.Go(func() {
		for wait.Sleep(changing, batchRenewal) == nil {
			_ = c.do(ctx, http.MethodPut, "hold", nil, batch{names}, nil) // the next one is still in time
		}
	})
	return change()
}

func (s *Server) changeBatch(w http.ResponseWriter, r *http.Request, _ string) error {
	var body batch
	if err := readJSON(r, &body); err != nil {
		return err
	}
	if r.Method == http.MethodPut {
		return sendResult(w, http.StatusNoContent, s.reg.BeginBatch(r.Context(), body.Units))
	}
	return sendResult(w, http.StatusNoContent, s.reg.EndBatch(r.Context(), body.Units))
}

func ignoreUnknownRoute(err error) error {
	if isUnknownRoute(err) {
		return nil
	}
	return err
}
