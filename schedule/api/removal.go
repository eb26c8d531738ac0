package api

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

// removalLimit is the time for the writes of one removal. They go on if the client has gone.
const removalLimit = 2 * time.Minute

type removalList struct {
	Removals []record.Removal `json:"removals"`
}

// Remains lists what the cluster has of an application, which may be destroyed already. If the
// server is too old, the error matches [errors.ErrUnsupported].
func (c *Client) Remains(ctx context.Context, application record.ApplicationName) (record.Remains, error) {
	all, err := get[record.Remains](ctx, c, "remains", url.Values{"application": {string(application)}})
	return all, err
}

// RequestRemoval deletes the remains of an application for good, and does not wait for the machines. Its units must be
// destroyed. The request fails if a volume or a secret would go that is not among the confirmed items. A retry is safe.
func (c *Client) RequestRemoval(ctx context.Context, confirmed record.Remains) (removal record.Removal, err error) {
	err = c.do(ctx, http.MethodPost, "removals", nil, confirmed, &removal)
	return removal, err
}

// Removals returns the removals with work, and those of the last day.
func (c *Client) Removals(ctx context.Context) ([]record.Removal, error) {
	list, err := get[removalList](ctx, c, "removals", nil)
	return list.Removals, ignoreUnknownRoute(err)
}

func (s *Server) listRemains(w http.ResponseWriter, r *http.Request, _ string) error {
	all, err := s.reg.Remains(r.Context(), record.ApplicationName(r.URL.Query().Get("application")))
	return send(w, all, err)
}

func (s *Server) listRemovals(w http.ResponseWriter, r *http.Request, _ string) error {
	all, err := s.reg.Removals(r.Context())
	return send(w, removalList{append([]record.Removal{}, all...)}, err)
}

func (s *Server) requestRemoval(w http.ResponseWriter, r *http.Request, _ string) error {
	var confirmed record.Remains
	if err := readJSON(r, &confirmed); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), removalLimit)
	defer cancel()
	removal, err := s.reg.RequestRemoval(ctx, confirmed.Application, confirmed.Items)
	return send(w, removal, s.record(r.WithContext(ctx), err, "", "deleted the data of the application "+string(confirmed.Application)))
}
