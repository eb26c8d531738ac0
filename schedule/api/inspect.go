package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"strconv"

	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

type imageCheck struct {
	Settings []string `json:"settings,omitempty"`
}

type imageVolumes struct {
	Paths []string `json:"paths,omitempty"`
}

// ImageVolumes returns the paths at which the image of a container has a VOLUME, and its file mounts nothing. The
// unit need not exist. The server chooses the machine if the ID is empty, or if it cannot reach that one.
//
// Without prepare, the machine must have the image, and nothing changes. With prepare, the file is about to be
// stored: the machine gets the image, and saves the anonymous volumes of the unit's present container.
//
// ClientConfig.Timeout does not apply. If the server cannot look, the error
// matches [errors.ErrUnsupported].
func (c *Client) ImageVolumes(ctx context.Context, machineID string, u unit.Unit, prepare bool) ([]string, error) {
	result, err := askAboutImage[imageVolumes](ctx, c, machineID, u, "/volumes", url.Values{"prepare": {strconv.FormatBool(prepare)}})
	return result.Paths, err
}

// ImageCheck returns the settings that a container must take from the check of its image, such as "HealthRetries=5".
// The defaulted keys count as missing in the file. The machine must have the image, and nothing changes.
//
// If the server cannot look, the error matches [errors.ErrUnsupported].
func (c *Client) ImageCheck(ctx context.Context, machineID string, u unit.Unit, defaulted []string) ([]string, error) {
	result, err := askAboutImage[imageCheck](ctx, c, machineID, u, "/check", url.Values{"defaulted": defaulted})
	return result.Settings, err
}

func askAboutImage[T any](ctx context.Context, c *Client, machineID string, u unit.Unit, topic string, query url.Values) (result T, _ error) {
	body := NewUnit(u.Name, u.File, record.Inactive)
	body.MachineID = machineID
	resp, err := c.request(ctx, http.MethodPost, unitPath(u.Name)+topic, query, body)
	if err != nil {
		return result, explainInspection(err)
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(&result); err != nil {
		return result, fmt.Errorf("read the image of %s: invalid response: %w", u.Name, err)
	}
	return result, nil
}

// FindVolumes tells for absolute paths and names of Podman's volumes whether a machine has them.
//
// If the server cannot look, the error matches [errors.ErrUnsupported].
func (c *Client) FindVolumes(ctx context.Context, machineID string, names []string) (map[string]unit.VolumePresence, error) {
	all := map[string]unit.VolumePresence{}
	for _, some := range splitQuery(names) {
		found, err := get[map[string]unit.VolumePresence](ctx, c, "machines/"+url.PathEscape(machineID)+"/volumes", url.Values{"name": some})
		if err != nil {
			return nil, explainInspection(err)
		}
		maps.Copy(all, found)
	}
	return all, nil
}

// maxQueryBytes keeps a request well below the limit for its header.
const maxQueryBytes = 24 << 10

// splitQuery divides names among as few requests as possible.
func splitQuery(names []string) (parts [][]string) {
	first, size := 0, 0
	for i, name := range names {
		if size > maxQueryBytes {
			parts = append(parts, names[first:i])
			first, size = i, 0
		}
		size += len("&name=") + len(url.QueryEscape(name))
	}
	return append(parts, names[first:])
}

func explainInspection(err error) error {
	e, isAnswer := errors.AsType[*Error](err)
	lacksInspector := isAnswer && e.Code == http.StatusNotImplemented
	if lacksInspector || isUnknownRoute(err) {
		return fmt.Errorf("%s: %w", noInspector, errors.ErrUnsupported)
	}
	return err
}

const noInspector = "this server cannot look at the machines"

func (s *Server) readImageVolumes(w http.ResponseWriter, r *http.Request, name string) error {
	inspector, ok := s.cfg.Backend.Images.(backend.VolumeInspector)
	if !ok {
		return failure(http.StatusNotImplemented, noInspector)
	}
	u, machineID, err := readContainer(r, name)
	if err != nil {
		return err
	}
	paths, err := inspector.ImageVolumes(r.Context(), machineID, u, r.URL.Query().Get("prepare") == "true")
	return send(w, imageVolumes{paths}, machineFailure(err))
}

func (s *Server) readImageCheck(w http.ResponseWriter, r *http.Request, name string) error {
	inspector, ok := s.cfg.Backend.Images.(backend.CheckInspector)
	if !ok {
		return failure(http.StatusNotImplemented, noInspector)
	}
	u, machineID, err := readContainer(r, name)
	if err != nil {
		return err
	}
	settings, err := inspector.ImageCheck(r.Context(), machineID, u, r.URL.Query()["defaulted"])
	return send(w, imageCheck{settings}, machineFailure(err))
}

// readContainer reads the body of a request about the image of a container.
func readContainer(r *http.Request, name string) (u unit.Unit, machineID string, _ error) {
	var body Unit
	if err := readJSON(r, &body); err != nil {
		return u, "", err
	}
	file, err := checkUnit(body, name)
	if err != nil {
		return u, "", failure(http.StatusBadRequest, err.Error())
	}
	if unit.Name(name).Suffix() != ".container" {
		return u, "", failure(http.StatusBadRequest, name+" is no container")
	}
	return unit.Unit{Name: name, File: file}, body.MachineID, nil
}

func (s *Server) findVolumes(w http.ResponseWriter, r *http.Request, machineID string) error {
	inspector, ok := s.cfg.Backend.Images.(backend.VolumeInspector)
	if !ok {
		return failure(http.StatusNotImplemented, noInspector)
	}
	found, err := inspector.FindVolumes(r.Context(), machineID, r.URL.Query()["name"])
	return send(w, found, machineFailure(err))
}

// machineFailure returns the error for a request that a machine could not serve.
func machineFailure(err error) error {
	_, isPassedOn := errors.AsType[*Error](err)
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		return failure(http.StatusNotImplemented, err.Error())
	case err == nil, isPassedOn, recordstore.IsOutage(err):
		return err
	}
	return failureOf(http.StatusBadGateway, err)
}
