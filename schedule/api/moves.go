package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// ErrMoveFailed means that a unit did not work after a move. It is back on its machine, if possible.
var ErrMoveFailed = errors.New("move failed")

// moveRequest is the body of POST /moves. One field is set.
type moveRequest struct {
	Restart []string    `json:"restart,omitempty"` // units
	Return  string      `json:"return,omitempty"`  // machine ID
	Volume  *volumeMove `json:"volume,omitempty"`

	Recovery *record.Recovery `json:"recovery,omitempty"`
}

// moveList is the response to GET and POST /moves.
type moveList struct {
	Moves []record.Move `json:"moves,omitempty"`
	Batch string        `json:"batch,omitempty"`
}

func (s *Server) listMoves(w http.ResponseWriter, r *http.Request, _ string) error {
	moves, err := s.reg.Moves(r.Context())
	return send(w, moveList{Moves: moves}, err)
}

func (s *Server) requestMoves(w http.ResponseWriter, r *http.Request, _ string) error {
	var request moveRequest
	var list moveList
	err := readJSON(r, &request)
	if err == nil && request.Recovery != nil { // it gives up data, and can write files anywhere
		err = require(r, RoleAdmin)
	}
	switch {
	case err != nil:
	case request.Recovery != nil:
		var m record.Move
		m, err = s.reg.RequestRecovery(r.Context(), *request.Recovery)
		switch {
		case err != nil || !request.Recovery.DryRun:
		case m.Group.Source != nil:
			err = s.addOtherSecrets(r.Context(), &m)
		default:
			err = s.addNewerData(r.Context(), &m)
		}
		list = moveList{[]record.Move{m}, m.Batch}
		if !request.Recovery.DryRun {
			err = s.record(r, err, "", fmt.Sprintf("asked for a %s of the volume %s", request.Recovery.Cause, request.Recovery.Volume))
		}
	case request.Volume != nil && request.Return == "" && len(request.Restart) == 0:
		list.Batch, err = s.reg.RequestVolumeMove(r.Context(), request.Volume.Name, request.Volume.From, request.Volume.To)
		err = s.record(r, err, "", "asked to move the volume "+request.Volume.Name+" to "+s.machineName(r, request.Volume.To))
	case request.Volume != nil || (request.Return == "") == (len(request.Restart) == 0):
		err = &record.InvalidError{Err: errors.New("set one of restart, return and volume")}
	case request.Return != "":
		err = s.record(r, s.reg.RequestReturn(r.Context(), request.Return), "", "asked for the return of the units of "+s.machineName(r, request.Return))
	default:
		list.Batch, err = s.reg.RequestRestart(r.Context(), request.Restart)
		for _, name := range request.Restart {
			err = s.record(r, err, name, "restarted "+name)
		}
	}
	return send(w, list, err)
}

// Moves returns the unfinished moves, and the last ones of the past day. fleet 1.0 has none.
func (c *Client) Moves(ctx context.Context) ([]record.Move, error) {
	list, err := get[moveList](ctx, c, "moves", nil)
	return list.Moves, ignoreUnknownRoute(err)
}

// Restart restarts launched units one after the other, and waits for the end. The cluster goes on if ctx
// ends. If a unit that worked fails, the others are left alone, and the error matches ErrMoveFailed. In a
// cluster with machines of fleet 1.0, Restart does nothing and returns [registry.ErrNoMoves].
func (c *Client) Restart(ctx context.Context, names []string, report func(step string)) error {
	_, err := c.move(ctx, moveRequest{Restart: names}, report)
	return err
}

// move sends a request, and waits for its moves. It returns the last record of them that it has seen.
func (c *Client) move(ctx context.Context, request moveRequest, report func(step string)) (last record.Move, err error) {
	var list moveList
	err = c.do(ctx, http.MethodPost, "moves", nil, request, &list)
	if e, ok := errors.AsType[*Error](err); ok && e.Code == http.StatusNotImplemented || isUnknownRoute(err) {
		return last, recordstore.ErrNoMoves
	}
	if err != nil {
		return last, err
	}
	if list.Batch == "" && len(list.Moves) > 0 { // a dry run
		return list.Moves[0], nil
	}
	err = c.WaitForMoves(ctx, func(m record.Move) bool {
		if m.Batch == list.Batch {
			last = m
		}
		return m.Batch == list.Batch
	}, report)
	return last, err
}

// WaitForMoves waits until the selected moves have ended. It calls report, unless that is nil, with each
// phase that it sees. The error matches ErrMoveFailed if a move has failed, or if a restart or a rebalance
// was cancelled. The failure of a recovery is only in the error.
func (c *Client) WaitForMoves(ctx context.Context, selected func(record.Move) bool, report func(step string)) (failed error) {
	names, _ := c.Names(ctx) // without them, the texts have short IDs
	reported := map[string]bool{}
	var waiting string
	err := c.WaitForStatus(ctx, 0, func(s Status) bool {
		waiting, failed = "", nil
		for _, m := range s.Moves {
			if !selected(m) {
				continue
			}
			text := m.Describe(names.Of)
			isInError := m.IsRecovery() && m.Phase == record.MoveFailed
			if report != nil && !reported[text] && !isInError {
				reported[text] = true
				report(text)
			}
			switch {
			case !m.Finished():
				waiting = "waiting for the " + text
			case m.Phase == record.MoveFailed, m.Phase == record.MoveCancelled && !procedure.Maintains(m, m.From) && !procedure.Maintains(m, m.To):
				failed = errors.Join(failed, moveError(text))
			}
		}
		return waiting == ""
	})
	return cmp.Or(explainWait(waiting, err), failed)
}

// explainWait adds to the error of a wait what it has waited for.
func explainWait(waiting string, err error) error {
	if err == nil || waiting == "" {
		return err
	}
	return fmt.Errorf("%s: %w", waiting, err)
}

// moveError has the stored reason of a failed move. Operators read that text, too, so its advice is a whole command.
type moveError string

func (e moveError) Error() string { return string(e) }
func (moveError) Unwrap() error   { return ErrMoveFailed }
