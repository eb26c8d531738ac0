package page

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
)

// The page writes nothing to the store. Each button runs the procedure of its command, with a client of Config.API.

const (
	// requestTimeout limits each request of a procedure.
	requestTimeout = time.Minute
	// procedureTimeout limits a whole procedure. A start waits for the end of a job.
	procedureTimeout = 7 * 24 * time.Hour
	// answerPatience is the time for which the browser waits for a long procedure.
	answerPatience = 2 * time.Second
	// repeatWindow is the time after an answer in which the same request is the second half of a double click.
	repeatWindow = 5 * time.Second
)

// procedure is the work of a button.
type procedure struct {
	run func(context.Context, *api.Client) error
	// isLong is true if run waits for units. It then goes on after the answer, and the page of the unit shows its progress.
	isLong bool
}

// call runs a function with a client whose changes have the user as their author. The client has the role admin, so
// check the user's role first.
func (p *Page) call(ctx context.Context, do func(context.Context, *api.Client) error) error {
	c, err := p.cfg.API.Client(api.ClientConfig{Author: api.CallerOf(ctx).Name, Timeout: requestTimeout})
	if err != nil {
		return err
	}
	defer c.Close()
	return do(ctx, c)
}

// perform runs a procedure, and leads to the page of its result. A repeated request gets the answer to the first one.
func (p *Page) perform(w http.ResponseWriter, r *http.Request, work procedure, resultPath string) {
	user := api.CallerOf(r.Context())
	err := p.recent.do(subject{user, r.URL.Path}, r.PostForm.Encode(), func() error { return p.begin(r, work) })
	p.cluster.changes.Add(1)
	_, isUnitDown := errors.AsType[*deploy.UnitError](err)
	switch {
	case err == nil, isUnitDown: // the page of the unit says why
		http.Redirect(w, r, resultPath, http.StatusSeeOther)
	case isRefusal(err) && r.PathValue("machine") == "":
		p.refuse(w, r, err)
	case isOutage(err):
		p.send(w, http.StatusServiceUnavailable, view{User: user, Error: "The store is unavailable. The change may still take effect: check that when the store is back."})
	default:
		p.send(w, http.StatusConflict, view{User: user, Error: "The change failed: " + reasonOf(err)})
	}
}

// begin returns the result of a procedure, or nil if a long one goes on. The end of the request does not end it.
func (p *Page) begin(r *http.Request, work procedure) error {
	log := p.cfg.Logger.With("path", r.URL.Path, "action", r.PostFormValue("action"), "client", r.RemoteAddr, "author", api.CallerOf(r.Context()).Name)
	log.Info("change from the web page")
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), procedureTimeout)
	result := make(chan error, 1)
	go func() {
		defer cancel()
		err := p.call(ctx, work.run)
		if err != nil {
			log.Warn("failed change from the web page", "err", err)
		}
		result <- err
	}()
	if !work.isLong {
		return <-result
	}
	select {
	case err := <-result:
		return err
	case <-time.After(answerPatience):
		return nil
	}
}

// recentChanges has the last request of each user for each unit, application and machine.
type recentChanges struct {
	mu  sync.Mutex
	all map[subject]*recentChange // guarded by mu
}

type subject struct {
	user api.Caller
	path string
}

type recentChange struct {
	form    string
	result  func() error // runs the change once
	expires time.Time    // zero before the result; guarded by recentChanges.mu
}

// do runs a change, unless the last request for the subject had the same form, and is under way or has just ended.
func (c *recentChanges) do(s subject, form string, change func() error) error {
	last := c.find(s, form, change)
	err := last.result()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case isRefusal(err): // it has changed nothing, so it may run again
		last.expires = time.Now()
	case last.expires.IsZero():
		last.expires = time.Now().Add(repeatWindow)
	}
	return err
}

// find adds the request if it is new, and deletes the expired ones.
func (c *recentChanges) find(s subject, form string, change func() error) *recentChange {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.all, func(_ subject, old *recentChange) bool {
		return !old.expires.IsZero() && !time.Now().Before(old.expires)
	})
	if last := c.all[s]; last == nil || last.form != form {
		c.all[s] = &recentChange{form: form, result: sync.OnceValue(change)}
	}
	return c.all[s]
}
