package page

import (
	"context"
	"net/http"
	"net/url"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
)

// This file has the button "Undo rollout". The store decides whether the unit goes back alone, or with its application.

// planUndo returns the rollback that the undo of a unit needs, or nil if the unit goes back alone. It fails unless
// the unit has the file with the hash seen.
func planUndo(ctx context.Context, c *api.Client, name, seen string) (*record.Rollback, error) {
	if seen == "" {
		return nil, invalid.Errorf("the form does not name a file of %s", name)
	}
	result, err := c.Undo(ctx, name, record.UndoRequest{Hash: seen, DryRun: true})
	if err == nil && result.IsRepeated {
		return nil, invalid.Errorf("%s has gone back already", name)
	}
	return result.Rollback, err
}

// askUndo takes a unit that has had a rollout.
func (p *Page) askUndo(w http.ResponseWriter, r *http.Request, s *snapshot, u record.Unit) {
	seen := u.Rollout.New.String()
	var rollback *record.Rollback
	err := p.call(r.Context(), func(ctx context.Context, c *api.Client) (err error) {
		rollback, err = planUndo(ctx, c, u.Name, seen)
		return err
	})
	if err != nil {
		p.refuse(w, r, err)
		return
	}
	if rollback != nil {
		http.Redirect(w, r, questionPath(*rollback), http.StatusSeeOther)
		return
	}
	q := question{
		Title:   "Undo the rollout of " + u.Name + "?",
		Button:  "Undo",
		Action:  "undo",
		Path:    r.URL.EscapedPath(),
		Back:    r.URL.EscapedPath(),
		Fields:  url.Values{"seen": {seen}},
		Effects: []string{u.Name + " restarts with its previous file. Its data does not go back."},
		Diff:    p.diff(r, u.Name, u.Rollout.New, u.Rollout.Old),
	}
	q.Effects = append(q.Effects, sentence("These units restart, too: ", s.dependents(u.Name))...)
	p.send(w, http.StatusOK, view{Title: q.Title, User: api.CallerOf(r.Context()), Content: p.html("question", q)})
}

// undo returns the procedure for the answer to the question, for a unit that goes back alone.
func undo(name, seen string) procedure {
	return procedure{run: func(ctx context.Context, c *api.Client) error {
		rollback, err := planUndo(ctx, c, name, seen)
		if err != nil {
			return err
		}
		if rollback != nil {
			return invalid.Errorf("%s goes back only with its application %s", name, rollback.Application)
		}
		_, err = c.Undo(ctx, name, record.UndoRequest{Hash: seen})
		return err
	}}
}
