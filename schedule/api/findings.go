package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/strakeproject/strake/schedule/record"
)

type findingList struct {
	Findings []record.Finding `json:"findings,omitempty"`
}

// Findings lists the problems of the cluster, the causes first, and then its warnings. The server asks all machines,
// which can take 20 seconds. If it has no such list, the error matches [errors.ErrUnsupported].
func (c *Client) Findings(ctx context.Context) ([]record.Finding, error) {
	list, err := get[findingList](ctx, c, "findings", nil)
	if e, ok := errors.AsType[*Error](err); isUnknownRoute(err) || ok && e.Code == http.StatusNotImplemented {
		err = fmt.Errorf("the server has no list of findings: %w", errors.ErrUnsupported)
	}
	return list.Findings, err
}

func (s *Server) listFindings(w http.ResponseWriter, r *http.Request, _ string) error {
	if s.cfg.Backend.Findings == nil {
		return failure(http.StatusNotImplemented, "this server has no list of findings")
	}
	all, err := s.cfg.Backend.Findings.Findings(r.Context())
	return send(w, findingList{all}, err)
}
