package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// explain explains why a unit is on its machine, or why it has none. Each "if" in the query
// is an assumption about the cluster. With assumptions, the response predicts what the
// engine would do. The response is JSON, or text with "Accept: text/plain" or "alt=text".
func (s *Server) explain(w http.ResponseWriter, r *http.Request, name string) error {
	u, err := s.unit(r, name)
	if err != nil {
		return err
	}
	layout, err := s.reg.Layout(r.Context())
	if err != nil {
		return err
	}
	cluster, query := layout.Cluster(), r.URL.Query()
	for _, assumption := range query["if"] {
		if err := assume(&cluster, layout.Names, assumption); err != nil {
			return failure(http.StatusBadRequest, err.Error())
		}
	}
	e, err := s.explanation(cluster, name, len(query["if"]) > 0)
	if err != nil {
		return err
	}
	e.addLayout(layout, u)
	for _, m := range cluster.Machines {
		if _, exists := layout.Names[m.ID]; !exists { // an assumption has added it, and its ID is its name
			e.Names[m.ID] = record.NamedMachine{Name: m.ID}
		}
	}
	if query.Get("alt") != "text" && !strings.HasPrefix(r.Header.Get("Accept"), "text/plain") {
		return send(w, e, nil)
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = io.WriteString(w, e.String()) // an error means that the client has disconnected
	return nil
}

// explanation explains why a unit is on its machine. With planned=true it describes the cluster
// as it would be after the engine's next plan.
func (s *Server) explanation(c schedule.Cluster, name string, planned bool) (Explanation, error) {
	sched := schedule.New(s.cfg.Schedule)
	if err := sched.Reset(c); err != nil {
		return Explanation{}, err
	}
	if !planned {
		e, err := schedule.Explain(c, name)
		return Explanation{Explanation: e, Candidates: sched.Why(name)}, err
	}
	plan := sched.Plan()
	e, err := sched.Explain(name)
	return Explanation{Explanation: e, Candidates: sched.Why(name), Steps: stepsOf(plan)}, err
}

// journal sends the log lines of a unit, one JSON object a line. The query has "machineID"
// (default: the machine of the unit), "lines" (default 10; all if negative) and "follow" (send
// new lines until the client disconnects).
func (s *Server) journal(w http.ResponseWriter, r *http.Request, name string) error {
	if s.cfg.Journal == nil {
		return failure(http.StatusNotImplemented, "this server has no journals")
	}
	machine, opts, err := journalQuery(r)
	if err != nil {
		return failure(http.StatusBadRequest, err.Error())
	}
	u, err := s.unit(r, twin.Original(name)) // the engine asks why a stand-in has failed
	if err != nil {
		return err
	}
	if machine == "" {
		machine = u.Machine
	}
	if machine == "" {
		return failure(http.StatusConflict, "unit has no single machine: machineID is required")
	}
	sendJournal(r.Context(), w, s.cfg.Journal.Journal(r.Context(), machine, name, opts), opts)
	return nil
}

func sendJournal(ctx context.Context, w http.ResponseWriter, entries iter.Seq2[unit.JournalEntry, error], opts unit.JournalOptions) {
	out := beginStream(w)
	enc := json.NewEncoder(w)
	for entry, err := range opts.Filter(entries) {
		line := journalLine{Time: entry.Time, Unit: entry.Unit, Identifier: entry.Identifier, PID: entry.PID, Message: entry.Message}
		if err != nil {
			line = journalLine{Error: flagtext.Of(err), NotLoaded: errors.Is(err, unit.ErrNotLoaded)}
		}
		if enc.Encode(line) != nil || err != nil {
			return
		}
		if opts.Follow {
			_ = out.Flush()
		}
	}
	if ctx.Err() != nil { // else the journal would look complete
		_ = enc.Encode(journalLine{Error: context.Cause(ctx).Error()})
	}
}

func journalQuery(r *http.Request) (machine string, opts unit.JournalOptions, err error) {
	query := r.URL.Query()
	for key, count := range map[string]*int{"lines": &opts.Lines, "last": &opts.Last} {
		lines := cmp.Or(query.Get(key), "0")
		if *count, err = strconv.Atoi(lines); err != nil {
			return "", opts, fmt.Errorf("invalid number of lines %q", lines)
		}
	}
	opts.Follow, opts.Grep = query.Get("follow") == "true", query.Get("grep")
	if opts.Since, err = ParseSince(query.Get("since"), time.Now().UTC()); err == nil {
		opts.Until, err = ParseSince(query.Get("until"), time.Now().UTC())
	}
	return query.Get("machineID"), opts, err
}
