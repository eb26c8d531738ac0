//go:build linux

package node

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
	"github.com/strakeproject/strake/schedule/usage"
)

// pageStatus returns the result of [Client.Status] in the form of the web page.
func (n *Node) pageStatus(ctx context.Context) page.Status {
	s, _ := n.Status(ctx) // if ctx has ended, s has that error for the store or the machines
	result := page.Status{StoreErr: s.StoreErr, Overview: s.Fleet, Reboots: s.reboots, Systems: s.Systems(), Services: s.ServiceRows()}
	result.Applications = s.Applications()
	result.Findings = s.Findings()
	for _, m := range s.Machines {
		card := page.Machine{
			ID: m.ID, Name: m.Name, Addr: m.Addr, State: m.State, Role: m.Role, Version: m.Version, Witness: m.Witness, Down: m.Err != nil,
		}
		unfit, _ := diagnosis.Split(m.seen.Conditions.Findings(m.Name))
		card.Problems = unfit
		for _, f := range s.Problems {
			isAboutPart := f.Code == code.PartFailed || f.Code == code.AlertFailed || f.Code == code.StoreDamaged
			if isAboutPart && f.Machine == m.Name {
				card.Problems = append(card.Problems, f)
			}
		}
		result.Machines = append(result.Machines, card)
	}
	return result
}

// fetchUsage asks a machine for its samples.
func (n *Node) fetchUsage(ctx context.Context, id string) (h usage.History, err error) {
	if id == n.id.Self().ID {
		return n.usage.History(), nil
	}
	for _, m := range n.id.Machines() {
		if m.ID == id {
			err = n.call(ctx, m, http.MethodGet, usagePath, nil, &h)
			return h, err
		}
	}
	return h, errors.New("the machine is not in the cluster")
}

func (n *Node) serveUsage(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(n.usage.History())
}
