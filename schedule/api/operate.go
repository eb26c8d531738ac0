package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/access/author"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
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

// undoPatience is the time for which the response to an undo waits for the engine.
const undoPatience = 10 * time.Second

func (s *Server) undoRollout(w http.ResponseWriter, r *http.Request, name string) error {
	var q record.UndoRequest
	if r.ContentLength != 0 && r.Header.Get("Content-Type") != "" { // the body is optional
		if err := readJSON(r, &q); err != nil {
			return err
		}
	}
	var check recordstore.ImageCheck
	if checker, ok := s.cfg.Backend.Images.(backend.ImageChecker); ok {
		check = checker.CheckImages
	}
	result, err := s.reg.Undo(r.Context(), name, q, authorOf(r), check)
	switch {
	case errors.Is(err, recordstore.ErrRolloutChanged):
		return failure(http.StatusConflict, err.Error())
	case errors.Is(err, record.ErrDowngrade):
		return fmt.Errorf("%w; see: fleetctl rollback --help", err)
	case err != nil:
		return err
	case q.DryRun, result.IsRepeated:
	case result.Rollback == nil:
		err = s.record(r, nil, name, "undone the rollout of "+name)
	case result.Plan.Release.Number != 0:
		err = s.record(r, nil, name, author.ReleaseChange(result.Plan.Release))
		s.awaitRollouts(r.Context(), result.Plan.Release)
	}
	if err != nil {
		return err
	}
	for i := range result.Plan.Steps { // not each role sees whole files
		result.Plan.Steps[i].Diff = ""
	}
	return sendJSON(w, http.StatusAccepted, result)
}

// awaitRollouts gives the engine time to request the rollouts of a release. A caller that waits
// only for the rollouts would otherwise take the end of the earlier ones for the end of the undo.
func (s *Server) awaitRollouts(ctx context.Context, committed record.Release) {
	ctx, cancel := context.WithTimeout(ctx, undoPatience)
	defer cancel()
	for wait.Sleep(ctx, 50*time.Millisecond) == nil {
		h, err := s.reg.History(ctx, committed.Application)
		if err != nil || h.Numbered(committed.Number).HasReached(record.ReleaseRolling) {
			return
		}
	}
}
