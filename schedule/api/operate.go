package api

import (
	"cmp"
	"net/http"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/author"
	"github.com/strakeproject/strake/schedule/record"
)

// This file has the requests of operators: cordon and drain machines, rebalance, and rollouts.

func (s *Server) getMachineState(w http.ResponseWriter, r *http.Request, id string) error {
	status, err := s.readStatus(r.Context())
	m, ok := status.Machines[id]
	if err == nil && !ok {
		err = record.ErrMachineNotFound
	}
	return send(w, m, err)
}

func (s *Server) putMachineState(w http.ResponseWriter, r *http.Request, id string) error {
	var body MachineStatus
	if err := readJSON(r, &body); err != nil {
		return err
	}
	state, err := record.ParseMachineState(body.State)
	if err != nil {
		return err
	}
	if err := s.reg.CheckMachine(r.Context(), id); err != nil {
		return err
	}
	return sendResult(w, http.StatusNoContent, s.record(r, s.reg.SetMachineState(r.Context(), id, state), "", author.MachineChange(s.machineName(r, id), state)))
}

func (s *Server) getRebalance(w http.ResponseWriter, r *http.Request, _ string) error {
	pending, err := s.reg.RebalancePending(r.Context())
	return send(w, rebalanceStatus{Pending: pending}, err)
}

// postRebalance requests a rebalance. With dryRun=true in the query, it only returns the expected moves.
func (s *Server) postRebalance(w http.ResponseWriter, r *http.Request, _ string) error {
	var body rebalanceRequest
	if err := readJSON(r, &body); err != nil {
		return err
	}
	goal, err := record.ParseGoal(body.Goal)
	if err != nil {
		return err
	}
	layout, err := s.reg.Layout(r.Context())
	if err != nil {
		return err
	}
	sched := schedule.New(s.cfg.Schedule)
	if err := sched.Reset(layout.Cluster()); err != nil {
		return err
	}
	req := schedule.Rebalance{Goal: goal, Budget: body.Budget, MinGain: body.MinGain}
	steps := stepsOf(sched.Rebalance(req))
	if r.URL.Query().Get("dryRun") != "true" {
		err = s.record(r, s.reg.RequestRebalance(r.Context(), req), "", "asked for a rebalance")
	}
	return send(w, rebalanceStatus{Steps: steps}, err)
}

func (s *Server) listRollouts(w http.ResponseWriter, r *http.Request, _ string) error {
	rollouts, err := s.reg.Rollouts(r.Context())
	return send(w, append([]Rollout{}, convert(rollouts, rolloutOf)...), err)
}

func (s *Server) getRollout(w http.ResponseWriter, r *http.Request, name string) error {
	u, err := s.unit(r, name)
	if u.Rollout == nil {
		return cmp.Or[error](err, failure(http.StatusNotFound, "unit has no rollout"))
	}
	return send(w, rolloutOf(*u.Rollout), err)
}

func (s *Server) undoRollout(w http.ResponseWriter, r *http.Request, name string) error {
	return sendResult(w, http.StatusAccepted, s.record(r, s.reg.UndoRollout(r.Context(), name), name, "undone the rollout of "+name))
}
