package api

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// This file has the requests that fleet 1.0 also has: units, unit states and machines.

func (s *Server) listUnits(w http.ResponseWriter, r *http.Request) {
	token, err := parsePageToken(r.URL.Query(), s.cfg.TokenLimit)
	if err != nil {
		s.fail(w, http.StatusBadRequest, err.Error())
		return
	}
	units, next, err := s.units.page(token, func() ([]registry.Unit, error) { return s.reg.Units(r.Context()) })
	if err != nil {
		s.failInternal(w, err)
		return
	}
	page := unitPage{NextPageToken: next}
	for _, u := range units {
		page.Units = append(page.Units, unitOf(u))
	}
	s.send(w, http.StatusOK, page)
}

func (s *Server) serveUnit(w http.ResponseWriter, r *http.Request, name string) {
	switch r.Method {
	case http.MethodGet:
		u, err := s.unit(r, name)
		if err != nil {
			s.failRegistry(w, err)
			return
		}
		s.send(w, http.StatusOK, unitOf(u))
	case http.MethodPut:
		s.putUnit(w, r, name)
	case http.MethodDelete:
		s.sendResult(w, http.StatusNoContent, notFoundIfInvalid(s.reg.DestroyUnit(r.Context(), name)))
	default:
		s.fail(w, http.StatusMethodNotAllowed, "only GET, PUT and DELETE supported against this resource")
	}
}

func (s *Server) unit(r *http.Request, name string) (registry.Unit, error) {
	u, err := s.reg.Unit(r.Context(), name)
	return u, notFoundIfInvalid(err)
}

// notFoundIfInvalid turns the error for an invalid unit name into ErrUnitNotFound, as fleet
// 1.0 does when it reads or destroys a unit.
func notFoundIfInvalid(err error) error {
	if _, ok := errors.AsType[*registry.InvalidError](err); ok {
		return registry.ErrUnitNotFound
	}
	return err
}

// oldFleetctl is the User-Agent of fleetctl 1.0. Its --replace sends no desired state, and then waits
// without a time limit until the unit is inactive.
const oldFleetctl = "google-api-go-client/0.5"

// putUnit creates a unit, replaces its file, or changes its desired state.
func (s *Server) putUnit(w http.ResponseWriter, r *http.Request, name string) {
	var body Unit
	if err := s.readJSON(w, r, &body); err != nil {
		return
	}
	file, err := checkUnit(body, name)
	if err != nil {
		s.fail(w, http.StatusBadRequest, err.Error())
		return
	}
	old, err := s.reg.Unit(r.Context(), name)
	newState := cmp.Or(body.DesiredState, old.DesiredState, registry.Inactive)
	if body.DesiredState == "" && r.UserAgent() == oldFleetctl {
		newState = registry.Inactive
	}
	switch {
	case errors.Is(err, registry.ErrUnitNotFound) && len(body.Options) == 0:
		s.fail(w, http.StatusConflict, "unit does not exist and options field empty")
	case errors.Is(err, registry.ErrUnitNotFound):
		err := s.reg.CreateUnit(r.Context(), name, file, newState)
		if errors.Is(err, registry.ErrUnitExists) {
			s.fail(w, http.StatusConflict, registry.ErrUnitExists.Error())
			return
		}
		s.sendResult(w, http.StatusCreated, err)
	case err != nil:
		s.failRegistry(w, err)
	case len(body.Options) > 0 && canRollOut(old, body.DesiredState, file) && (old.RollingOut() || file.Hash() != old.Hash):
		s.sendResult(w, http.StatusAccepted, s.reg.RollOut(r.Context(), name, file))
	case len(body.Options) > 0 && file.Hash() != old.Hash:
		s.sendResult(w, http.StatusCreated, s.reg.ReplaceUnit(r.Context(), name, file, newState))
	case body.DesiredState == "":
		s.fail(w, http.StatusConflict, "must provide DesiredState to update existing unit")
	default:
		s.sendResult(w, http.StatusNoContent, s.reg.SetDesiredState(r.Context(), name, body.DesiredState))
	}
}

// canRollOut reports whether a rollout can replace the file of a unit. The unit must be
// launched and stay launched, and the new file must not change the option Global.
func canRollOut(old registry.Unit, desired registry.State, file *unit.File) bool {
	o, _, err := unit.ParseOptions(old.Name, file)
	return old.DesiredState == registry.Launched && desired == registry.Launched && err == nil && o.Global == old.Global()
}

// checkUnit makes those checks of a PUT that do not need the registry. It returns the unit
// file.
func checkUnit(body Unit, name string) (*unit.File, error) {
	if body.Name != "" && body.Name != name {
		return nil, fmt.Errorf("name in URL %q differs from unit name in request body %q", name, body.Name)
	}
	if err := unit.CheckName(name); err != nil {
		return nil, err
	}
	file, err := body.File()
	if err == nil && body.DesiredState != "" {
		_, err = registry.ParseState(string(body.DesiredState))
	}
	return file, err
}

func (s *Server) listStates(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	token, err := parsePageToken(query, s.cfg.TokenLimit)
	if err != nil {
		s.fail(w, http.StatusBadRequest, err.Error())
		return
	}
	states, next, err := s.pageOfStates(r, query, token)
	if err != nil {
		s.failInternal(w, err)
		return
	}
	convert := stateOf
	if query.Get("detail") == "true" {
		convert = detailOf
	}
	page := statePage{NextPageToken: next}
	for _, state := range states {
		page.States = append(page.States, convert(state))
	}
	s.send(w, http.StatusOK, page)
}

// pageOfStates returns one page of the states, filtered by the unit and the machine in the
// query. Filtered lists are short, so they are read again for each page.
func (s *Server) pageOfStates(r *http.Request, query url.Values, token pageToken) ([]registry.UnitState, string, error) {
	name, machine := query.Get("unitName"), query.Get("machineID")
	if name == "" && machine == "" {
		return s.states.page(token, func() ([]registry.UnitState, error) { return s.reg.States(r.Context(), "") })
	}
	states, err := s.unitStates(r, name)
	if err != nil {
		return nil, "", err
	}
	if machine != "" {
		states = slices.DeleteFunc(states, func(state registry.UnitState) bool { return state.Machine != machine })
	}
	states, next := pageOf(states, token)
	return states, next, nil
}

// getState sends the state of one unit. For a global unit it sends the state on the first
// machine.
func (s *Server) getState(w http.ResponseWriter, r *http.Request, name string) {
	states, err := s.unitStates(r, name)
	switch {
	case err != nil:
		s.failInternal(w, err)
	case len(states) == 0:
		s.fail(w, http.StatusNotFound, "unit state does not exist")
	default:
		s.send(w, http.StatusOK, stateOf(states[0]))
	}
}

// unitStates reads the states of a unit, or of all units if the name is empty. For an
// invalid name it returns no states.
func (s *Server) unitStates(r *http.Request, name string) ([]registry.UnitState, error) {
	states, err := s.reg.States(r.Context(), name)
	if _, ok := errors.AsType[*registry.InvalidError](err); ok {
		return nil, nil
	}
	return states, err
}

func (s *Server) serveMachines(w http.ResponseWriter, r *http.Request) {
	switch r.Method {
	case http.MethodGet:
		s.listMachines(w, r)
	case http.MethodPatch:
		s.patchMachines(w, r)
	default:
		s.fail(w, http.StatusMethodNotAllowed, "only GET and PATCH supported against this resource")
	}
}

func (s *Server) listMachines(w http.ResponseWriter, r *http.Request) {
	token, err := parsePageToken(r.URL.Query(), s.cfg.TokenLimit)
	if err != nil {
		s.fail(w, http.StatusBadRequest, err.Error())
		return
	}
	machines, next, err := s.machines.page(token, func() ([]registry.Machine, error) { return s.reg.Machines(r.Context()) })
	if err != nil {
		s.failInternal(w, err)
		return
	}
	convert := machineOf
	if r.URL.Query().Get("detail") == "true" {
		convert = machineDetailOf
	}
	page := machinePage{NextPageToken: next}
	for _, m := range machines {
		page.Machines = append(page.Machines, convert(m))
	}
	s.send(w, http.StatusOK, page)
}

// patchMachines changes the metadata of machines. If one operation is invalid, it changes
// nothing.
func (s *Server) patchMachines(w http.ResponseWriter, r *http.Request) {
	var ops []metadataOp
	if err := json.NewDecoder(r.Body).Decode(&ops); err != nil {
		s.failDecode(w, "", err)
		return
	}
	for _, op := range ops {
		if err := op.check(); err != nil {
			s.fail(w, http.StatusBadRequest, err.Error())
			return
		}
	}
	for _, op := range ops {
		machine, key, _ := op.target()
		value := string(op.Value)
		if op.Op == "remove" {
			value = ""
		}
		if err := s.reg.SetMetadata(r.Context(), machine, key, value); err != nil {
			s.failRegistry(w, err)
			return
		}
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusNoContent)
}

func (op metadataOp) check() error {
	switch op.Op {
	case "add", "replace", "remove":
	default:
		return errors.New("invalid op: expect add, remove, or replace")
	}
	if _, _, err := op.target(); err != nil {
		return err
	}
	if op.Op != "remove" && op.Value == "" {
		return errors.New("invalid value: add and replace require a value")
	}
	return nil
}

// target returns the machine ID and the metadata key in a path of the form
// /MACHINE/metadata/KEY.
func (op metadataOp) target() (machine, key string, err error) {
	parts := strings.Split(op.Path, "/")
	if len(parts) != 4 || parts[0] != "" || parts[2] != "metadata" {
		return "", "", errors.New("machine metadata path invalid")
	}
	return parts[1], parts[3], registry.CheckMetadata(parts[1], parts[3])
}
