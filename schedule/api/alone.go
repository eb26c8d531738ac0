package api

import (
	"net/http"
	"strings"

	"github.com/strakeproject/strake/unit"
)

// ThisMachine is a machine ID for [Client.Journal]: the machine of the server. Such a request needs no
// quorum, and works for the units that this machine has loaded.
const ThisMachine = "."

// SawOutage reports whether the last response has said that the store is unreachable or has no quorum.
func (c *Client) SawOutage() bool { return c.outage.Load() }

// serveLocalJournal reports whether a request is for a journal of ThisMachine, and then handles it.
func (s *Server) serveLocalJournal(w http.ResponseWriter, r *http.Request) (bool, error) {
	name, isJournal := strings.CutSuffix(strings.TrimPrefix(r.URL.Path, "/fleet/v1/units/"), "/journal")
	if !isJournal || s.cfg.Backend.Runner == nil || r.Method != http.MethodGet {
		return false, nil
	}
	machine, opts, err := journalQuery(r)
	if err != nil || machine != ThisMachine {
		return false, nil
	}
	states, err := s.cfg.Backend.Runner.States(r.Context())
	loaded := convert(states, func(s unit.State) Unit { return Unit{Name: s.Name} })
	switch found := MatchUnits(loaded, strings.TrimSuffix(name, ".service")); { // the client cannot list the units
	case err != nil:
		return true, err
	case len(found) != 1:
		return true, failure(http.StatusNotFound, "unit is not loaded on this machine")
	default:
		sendJournal(r.Context(), w, s.cfg.Backend.Runner.Journal(r.Context(), found[0].Name, opts), opts)
	}
	return true, nil
}
