package api

import (
	"context"
	"errors"
	"net/http"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/registry"
)

// This file has the requests of operators: cordon and drain machines, rebalance, and rollouts.

func (s *Server) serveMachineState(w http.ResponseWriter, r *http.Request, id string) {
	switch r.Method {
	case http.MethodGet:
		s.getMachineState(w, r, id)
	case http.MethodPut:
		s.putMachineState(w, r, id)
	default:
		s.fail(w, http.StatusMethodNotAllowed, "only GET and PUT supported against this resource")
	}
}

func (s *Server) getMachineState(w http.ResponseWriter, r *http.Request, id string) {
	layout, err := s.reg.Layout(r.Context())
	if err != nil {
		s.failInternal(w, err)
		return
	}
	status, ok, err := s.machineStatus(layout, id)
	switch {
	case err != nil:
		s.failInternal(w, err)
	case !ok:
		s.fail(w, http.StatusNotFound, "machine does not exist")
	default:
		s.send(w, http.StatusOK, status)
	}
}

// machineStatus returns the state of a machine and its units. It reports false if the machine
// is not registered.
func (s *Server) machineStatus(l *registry.Layout, id string) (status MachineStatus, ok bool, err error) {
	c := l.Cluster()
	for _, m := range c.Machines {
		if m.ID == id {
			status.State, ok = registry.FormatMachineState(m.State), true
		}
	}
	status.Units = l.UnitsOn(id)
	plan, err := schedule.Compute(c, s.cfg.Schedule)
	for _, e := range plan.Blocked {
		if e.Placed == id && !l.IsTravelling(e.Unit) {
			status.Blocked = append(status.Blocked, e)
		}
	}
	return status, ok, err
}

func (s *Server) putMachineState(w http.ResponseWriter, r *http.Request, id string) {
	var body MachineStatus
	if err := s.readJSON(w, r, &body); err != nil {
		return
	}
	state, err := registry.ParseMachineState(body.State)
	if err == nil {
		err = s.reg.SetMachineState(r.Context(), id, state)
	}
	s.sendResult(w, http.StatusNoContent, err)
}

// rebalance handles GET and POST. GET reports whether a rebalance request is pending. POST
// requests a rebalance. With dryRun=true in the query, POST only returns the expected
// moves.
func (s *Server) rebalance(w http.ResponseWriter, r *http.Request) {
	switch r.Method {
	case http.MethodGet:
		pending, err := s.reg.RebalancePending(r.Context())
		if err != nil {
			s.failInternal(w, err)
			return
		}
		s.send(w, http.StatusOK, rebalanceStatus{Pending: pending})
	case http.MethodPost:
		s.postRebalance(w, r)
	default:
		s.fail(w, http.StatusMethodNotAllowed, "only GET and POST supported against this resource")
	}
}

func (s *Server) postRebalance(w http.ResponseWriter, r *http.Request) {
	var body rebalanceRequest
	if err := s.readJSON(w, r, &body); err != nil {
		return
	}
	goal, err := registry.ParseGoal(body.Goal)
	if err != nil {
		s.failRegistry(w, err)
		return
	}
	req := schedule.Rebalance{Goal: goal, Budget: body.Budget, MinGain: body.MinGain}
	steps, err := s.rebalanceSteps(r.Context(), req)
	if err != nil {
		s.failInternal(w, err)
		return
	}
	if r.URL.Query().Get("dryRun") != "true" {
		err = s.reg.RequestRebalance(r.Context(), req)
	}
	switch {
	case errors.Is(err, registry.ErrRebalancePending):
		s.fail(w, http.StatusConflict, err.Error())
	case err != nil:
		s.failRegistry(w, err)
	default:
		s.send(w, http.StatusOK, rebalanceStatus{Steps: steps})
	}
}

func (s *Server) rebalanceSteps(ctx context.Context, req schedule.Rebalance) ([]Step, error) {
	cluster, err := s.cluster(ctx)
	if err != nil {
		return nil, err
	}
	sched := schedule.New(s.cfg.Schedule)
	if err := sched.Reset(cluster); err != nil {
		return nil, err
	}
	return stepsOf(sched.Rebalance(req)), nil
}

func (s *Server) listRollouts(w http.ResponseWriter, r *http.Request) {
	rollouts, err := s.reg.Rollouts(r.Context())
	if err != nil {
		s.failInternal(w, err)
		return
	}
	list := []Rollout{}
	for _, ro := range rollouts {
		list = append(list, rolloutOf(ro))
	}
	s.send(w, http.StatusOK, list)
}

// serveRollout handles GET and POST. GET returns the last rollout of a unit. POST rolls out its
// previous file.
func (s *Server) serveRollout(w http.ResponseWriter, r *http.Request, name string) {
	switch r.Method {
	case http.MethodGet:
		u, err := s.unit(r, name)
		switch {
		case err != nil:
			s.failRegistry(w, err)
		case u.Rollout == nil:
			s.fail(w, http.StatusNotFound, "unit has no rollout")
		default:
			s.send(w, http.StatusOK, rolloutOf(*u.Rollout))
		}
	case http.MethodPost:
		s.sendResult(w, http.StatusAccepted, s.reg.UndoRollout(r.Context(), name))
	default:
		s.fail(w, http.StatusMethodNotAllowed, "only GET and POST supported against this resource")
	}
}
