package api

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/access/author"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the requests that fleet 1.0 also has: units, unit states and machines.

func (s *Server) listUnits(w http.ResponseWriter, r *http.Request, _ string) error {
	token, err := s.pageToken(r)
	if err != nil {
		return err
	}
	units, next, err := s.units.page(token, func() ([]record.Unit, error) { return s.reg.Units(r.Context()) })
	return send(w, unitPage{next, convert(units, func(u record.Unit) Unit { return unitFor(r, u) })}, err)
}

func (s *Server) getUnit(w http.ResponseWriter, r *http.Request, name string) error {
	u, err := s.unit(r, name)
	if err != nil {
		return err
	}
	return send(w, unitFor(r, u), nil)
}

func (s *Server) deleteUnit(w http.ResponseWriter, r *http.Request, name string) error {
	return sendResult(w, http.StatusNoContent, s.record(r, notFoundIfInvalid(s.reg.DestroyUnit(r.Context(), name)), name, "destroyed "+name))
}

func (s *Server) unit(r *http.Request, name string) (record.Unit, error) {
	u, err := s.reg.Unit(r.Context(), name)
	return u, notFoundIfInvalid(err)
}

// notFoundIfInvalid turns the error for an invalid unit name into ErrUnitNotFound, as fleet
// 1.0 does when it reads or destroys a unit.
func notFoundIfInvalid(err error) error {
	if _, ok := errors.AsType[*record.InvalidError](err); ok {
		return recordstore.ErrUnitNotFound
	}
	return err
}

// oldFleetctl is the User-Agent of fleetctl 1.0. Its --replace sends no desired state, and then waits
// without a time limit until the unit is inactive.
const oldFleetctl = "google-api-go-client/0.5"

// fleetTools begins the User-Agent of fleetctl 1.0, and of the clients that are generated from the discovery document.
// They compare a stored file with their own, so they do not see its safe defaults.
const fleetTools = "google-api-"

// putUnit creates a unit, replaces its file, or changes its desired state.
func (s *Server) putUnit(w http.ResponseWriter, r *http.Request, name string) error {
	var body Unit
	if err := readJSON(r, &body); err != nil {
		return err
	}
	if err := require(r, RoleAdmin); err != nil && (len(body.Options) > 0 || body.OwnApplication != "") {
		return err
	}
	file, err := checkUnit(body, name)
	if err != nil {
		return failure(http.StatusBadRequest, err.Error())
	}
	old, err := s.reg.Unit(r.Context(), name)
	newState := cmp.Or(body.DesiredState, old.DesiredState, record.Inactive)
	if body.DesiredState == "" && r.UserAgent() == oldFleetctl {
		newState = record.Inactive
	}
	if len(body.Options) == 0 {
		file = old.File
	}
	if file != nil && (file.Hash() != old.Hash || old.DesiredState == record.Inactive) {
		var refusal error
		if file, refusal = s.reg.Admit(r.Context(), name, file, newState, body.OwnApplication); refusal != nil {
			return refusal
		}
	}
	hash := file.Hash()
	switch {
	case errors.Is(err, recordstore.ErrUnitNotFound) && len(body.Options) == 0:
		return failure(http.StatusConflict, "unit does not exist and options field empty")
	case errors.Is(err, recordstore.ErrUnitNotFound):
		err = s.reg.CreateUnit(r.Context(), name, file, newState)
		if err == nil && body.OwnApplication != "" {
			err = s.reg.SetApplication(r.Context(), name, string(body.OwnApplication))
		}
		return sendResult(w, http.StatusCreated, s.record(r, err, name, fmt.Sprintf("created %s as %s, with the file %s", name, newState, hash.Short())))
	case err == nil && body.OwnApplication != "" && body.OwnApplication != old.OwnApplication:
		err = s.record(r, s.reg.SetApplication(r.Context(), name, string(body.OwnApplication)), name, "put "+name+" into the application "+string(body.OwnApplication))
	}
	replaced := fmt.Sprintf("replaced the file %s of %s with %s", old.Hash.Short(), name, hash.Short())
	switch {
	case err != nil:
		return err
	case len(body.Options) == 0 && body.DesiredState == "" && body.OwnApplication != "":
		return sendResult(w, http.StatusNoContent, nil)
	case len(body.Options) > 0 && release.CanRollOut(old, body.DesiredState, file) && (old.RollingOut() || hash != old.Hash):
		return sendResult(w, http.StatusAccepted, s.record(r, s.reg.RollOut(r.Context(), name, file), name, replaced))
	case len(body.Options) > 0 && hash != old.Hash:
		return sendResult(w, http.StatusCreated, s.record(r, s.reg.ReplaceUnit(r.Context(), name, file, newState), name, replaced))
	case body.DesiredState == "":
		return failure(http.StatusConflict, "must provide DesiredState to update existing unit")
	default:
		err = s.reg.SetDesiredState(r.Context(), name, body.DesiredState)
		if body.DesiredState != old.DesiredState {
			err = s.record(r, err, name, author.StateChange(old, body.DesiredState))
		}
		return sendResult(w, http.StatusNoContent, err)
	}
}

const maxApplication = 255

// checkUnit makes those checks of a PUT that do not need the registry. It returns the unit
// file.
func checkUnit(body Unit, name string) (*unit.File, error) {
	if body.Name != "" && body.Name != name {
		return nil, fmt.Errorf("name in URL %q differs from unit name in request body %q", name, body.Name)
	}
	if err := unit.CheckName(name); err != nil {
		return nil, err
	}
	if len(body.OwnApplication) > maxApplication {
		return nil, fmt.Errorf("the name of an application has at most %d bytes", maxApplication)
	}
	file, err := body.File()
	if err == nil && body.DesiredState != "" {
		_, err = record.ParseState(string(body.DesiredState))
	}
	return file, err
}

func (s *Server) listStates(w http.ResponseWriter, r *http.Request, _ string) error {
	query := r.URL.Query()
	token, err := s.pageToken(r)
	if err != nil {
		return err
	}
	states, next, err := s.pageOfStates(r, query, token)
	if query.Get("detail") == "true" {
		return send(w, statePage{next, convert(states, detailOf)}, err)
	}
	return send(w, statePage{next, convert(states, stateOf)}, err)
}

// pageOfStates returns one page of the states, filtered by the unit and the machine in the
// query. Filtered lists are short, so they are read again for each page.
func (s *Server) pageOfStates(r *http.Request, query url.Values, token pageToken) ([]record.UnitState, string, error) {
	name, machine := query.Get("unitName"), query.Get("machineID")
	if name == "" && machine == "" {
		return s.states.page(token, func() ([]record.UnitState, error) { return s.readStates(r.Context(), "") })
	}
	states, err := s.unitStates(r, name)
	if err != nil {
		return nil, "", err
	}
	if machine != "" {
		states = slices.DeleteFunc(states, func(state record.UnitState) bool { return state.Machine != machine })
	}
	states, next := pageOf(states, token)
	return states, next, nil
}

// getState sends the state of one unit. For a global unit it sends the state on the first
// machine.
func (s *Server) getState(w http.ResponseWriter, r *http.Request, name string) error {
	states, err := s.unitStates(r, name)
	if len(states) == 0 {
		return cmp.Or[error](err, failure(http.StatusNotFound, "unit state does not exist"))
	}
	return send(w, stateOf(states[0]), err)
}

// unitStates reads the states of a unit, or of all units if the name is empty. For an
// invalid name it returns no states.
func (s *Server) unitStates(r *http.Request, name string) ([]record.UnitState, error) {
	states, err := s.readStates(r.Context(), name)
	if _, ok := errors.AsType[*record.InvalidError](err); ok {
		return nil, nil
	}
	return states, err
}

func (s *Server) listMachines(w http.ResponseWriter, r *http.Request, _ string) error {
	token, err := s.pageToken(r)
	if err != nil {
		return err
	}
	machines, next, err := s.machines.page(token, func() ([]record.Machine, error) { return s.reg.Machines(r.Context()) })
	if r.URL.Query().Get("detail") == "true" {
		return send(w, machinePage{convert(machines, machineDetailOf), next}, err)
	}
	return send(w, machinePage{convert(machines, machineOf), next}, err)
}

// patchMachines changes the metadata of machines. If one operation is invalid, it changes
// nothing.
func (s *Server) patchMachines(w http.ResponseWriter, r *http.Request, _ string) error {
	var ops []metadataOp
	if err := decodeBody(r, "", &ops); err != nil {
		return err
	}
	for _, op := range ops {
		if err := op.check(); err != nil {
			return failure(http.StatusBadRequest, err.Error())
		}
	}
	for _, op := range ops {
		machine, key, _ := op.target()
		value := string(op.Value)
		if op.Op == "remove" {
			value = ""
		}
		text := fmt.Sprintf("set the metadata %s=%s of %s", key, value, s.machineName(r, machine))
		if err := s.record(r, s.reg.SetMetadata(r.Context(), machine, key, value), "", text); err != nil {
			return err
		}
	}
	w.Header().Set("Content-Type", "application/json")
	return sendResult(w, http.StatusNoContent, nil)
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
	return parts[1], parts[3], recordstore.CheckMetadata(parts[1], parts[3])
}
