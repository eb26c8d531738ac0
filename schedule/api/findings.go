package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Finding is something that is wrong in the cluster, or will be. Its texts can contain control characters.
type Finding struct {
	// Code, Subject and Machine identify the finding, see [record.Notice].
	Code    record.FindingCode `json:"code,omitempty"`
	Subject string             `json:"subject,omitempty"`
	Machine string             `json:"machine,omitempty"`

	Text   string `json:"text"`
	Advice string `json:"advice,omitempty"`
	// Problem is false for a warning.
	Problem bool `json:"problem,omitempty"`
	// Frontends are the ports and names that are not served as they should be for this reason.
	Frontends []unit.Frontend `json:"frontends,omitempty"`
}

// FindingSource knows what is wrong in the cluster.
type FindingSource interface {
	// Findings returns the list for [Client.Findings].
	Findings(ctx context.Context) ([]Finding, error)
}

type findingList struct {
	Findings []Finding `json:"findings,omitempty"`
}

// Findings lists the problems of the cluster, the causes first, and then its warnings. The server asks all machines,
// which can take 20 seconds. If it has no such list, the error matches [errors.ErrUnsupported].
func (c *Client) Findings(ctx context.Context) ([]Finding, error) {
	list, err := get[findingList](ctx, c, "findings", nil)
	if e, ok := errors.AsType[*Error](err); isUnknownRoute(err) || ok && e.Code == http.StatusNotImplemented {
		err = fmt.Errorf("the server has no list of findings: %w", errors.ErrUnsupported)
	}
	return list.Findings, err
}

func (s *Server) listFindings(w http.ResponseWriter, r *http.Request, _ string) error {
	if s.cfg.Findings == nil {
		return failure(http.StatusNotImplemented, "this server has no list of findings")
	}
	all, err := s.cfg.Findings.Findings(r.Context())
	return send(w, findingList{all}, err)
}
