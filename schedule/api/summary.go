package api

import (
	"context"
	"net/http"

	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/status/applications"
	"github.com/strakeproject/strake/schedule/record"
)

// Summary is what "strake status" says about the applications of a cluster, and what is wrong in it.
type Summary struct {
	// Applications are sorted by name, but the row without a name is last. They are missing if the store does not answer.
	Applications []record.Application `json:"applications,omitempty"`
	// Findings are as in [Client.Findings].
	Findings []record.Finding `json:"findings,omitempty"`
	// FromRecords is true if the server has only read the registry, as fleetd does. It has not looked at the store, the
	// disks and the sites.
	FromRecords bool `json:"fromRecords,omitempty"`
}

// Summary returns the rows and the findings of one moment. It can take as long as [Client.Findings]. With fleet 1.0,
// the error matches [errors.ErrUnsupported].
func (c *Client) Summary(ctx context.Context) (Summary, error) {
	return get[Summary](ctx, c, "summary", nil)
}

func (s *Server) getSummary(w http.ResponseWriter, r *http.Request, _ string) error {
	if source, ok := s.cfg.Backend.Findings.(backend.SummarySource); ok {
		rows, findings, err := source.Summary(r.Context())
		return send(w, Summary{Applications: rows, Findings: findings}, err)
	}
	summary, err := s.summarizeRecords(r.Context())
	return send(w, summary, err)
}

func (s *Server) summarizeRecords(ctx context.Context) (Summary, error) {
	doubted, err := s.findOutdated(ctx)
	if err != nil {
		return Summary{}, err
	}
	o, err := s.reg.Overview(ctx)
	if err != nil {
		return Summary{}, err
	}
	volumes, err := s.reg.Volumes(ctx)
	if err != nil {
		return Summary{}, err
	}
	v := applications.View{Overview: doubted.Judge(o), Volumes: volumes}
	for _, m := range o.Machines {
		v.Findings = append(v.Findings, m.Conditions.Findings(m.Name())...)
	}
	v.Findings = append(v.Findings, v.Overview.Findings()...)
	return Summary{Applications: v.Judge(), Findings: v.Findings, FromRecords: true}, nil
}
