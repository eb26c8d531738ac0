package api

import (
	"net/http"
	"strings"
)

// ThisMachine is a machine ID for [Client.Journal]: the machine of the server. Such a request needs no
// quorum, and works for the units that this machine has loaded.
const ThisMachine = "."

// SawOutage reports whether the last response has said that the store is unreachable or has no quorum.
func (c *Client) SawOutage() bool { return c.outage.Load() }

// serveLocalJournal reports whether it has answered a request for a journal of ThisMachine.
func (s *Server) serveLocalJournal(w http.ResponseWriter, r *http.Request) bool {
	name, isJournal := strings.CutSuffix(strings.TrimPrefix(r.URL.Path, "/fleet/v1/units/"), "/journal")
	if !isJournal || s.cfg.Runner == nil || r.Method != http.MethodGet {
		return false
	}
	machine, opts, err := journalQuery(r)
	if err != nil || machine != ThisMachine {
		return false
	}
	states, err := s.cfg.Runner.States(r.Context())
	var loaded []Unit
	for _, state := range states {
		loaded = append(loaded, Unit{Name: state.Name})
	}
	switch found := MatchUnits(loaded, strings.TrimSuffix(name, ".service")); { // the client cannot list the units
	case err != nil:
		s.failInternal(w, err)
	case len(found) != 1:
		s.fail(w, http.StatusNotFound, "unit is not loaded on this machine")
	default:
		sendJournal(w, s.cfg.Runner.Journal(r.Context(), found[0].Name, opts), opts)
	}
	return true
}
