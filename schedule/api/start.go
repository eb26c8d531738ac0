package api

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/record"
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

// hold is the body of PUT and DELETE /hold.
type hold struct {
	Units []string `json:"units"`
}

// Together calls a function for each name, and stops at the first error. The changes that the function
// makes to these units take effect at the same time, unless a call takes over 20 seconds. With fleet 1.0
// they take effect one by one.
func (c *Client) Together(ctx context.Context, names []string, change func(name string) error) (err error) {
	var held time.Time
	for _, name := range names {
		if len(names) > 1 && time.Since(held) > 10*time.Second {
			held = time.Now()
			err = ignoreUnknownRoute(c.do(ctx, http.MethodPut, "hold", nil, hold{names}, nil))
		}
		if err == nil {
			err = change(name)
		}
		if err != nil {
			break
		}
	}
	if !held.IsZero() {
		releasing, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = c.do(releasing, http.MethodDelete, "hold", nil, hold{names}, nil) // the hold also ends by itself
	}
	return err
}

func (s *Server) changeHold(w http.ResponseWriter, r *http.Request, _ string) error {
	var body hold
	if err := readJSON(r, &body); err != nil {
		return err
	}
	if r.Method == http.MethodPut {
		return sendResult(w, http.StatusNoContent, s.reg.Hold(r.Context(), body.Units))
	}
	return sendResult(w, http.StatusNoContent, s.reg.Release(r.Context(), body.Units))
}

func ignoreUnknownRoute(err error) error {
	if isUnknownRoute(err) {
		return nil
	}
	return err
}
