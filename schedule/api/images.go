package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func (s *Server) getImages(w http.ResponseWriter, r *http.Request, name string) error {
	u, err := s.unit(r, name)
	if err != nil {
		return err
	}
	images, err := s.reg.Images(r.Context(), u, "")
	return send(w, images, err)
}

// pullImages takes a Unit with its options. It changes nothing in the cluster.
func (s *Server) pullImages(w http.ResponseWriter, r *http.Request, name string) error {
	if s.cfg.Backend.Images == nil {
		return failure(http.StatusNotImplemented, "this server cannot pull images")
	}
	var body Unit
	if err := readJSON(r, &body); err != nil {
		return err
	}
	file, err := checkUnit(body, name)
	if err != nil {
		return failure(http.StatusBadRequest, err.Error())
	}
	images, err := s.cfg.Backend.Images.PullImages(r.Context(), body.MachineID, unit.Unit{Name: name, File: file})
	return send(w, images, machineFailure(err))
}

// Images returns the images that a unit must run. A name is missing until a machine has got its image.
func (c *Client) Images(ctx context.Context, name string) (unit.Images, error) {
	return get[unit.Images](ctx, c, unitPath(name)+"/images", nil)
}

// PullImages lets a machine pull the latest images of a unit, and returns them. The unit need not exist, and
// does not change: to run the images, roll out the result of [unit.File.WithImages]. Without a machine, the
// server chooses one. ClientConfig.Timeout does not apply.
func (c *Client) PullImages(ctx context.Context, machineID string, u unit.Unit) (images unit.Images, _ error) {
	body := NewUnit(u.Name, u.File, record.Inactive)
	body.MachineID = machineID
	resp, err := c.request(ctx, http.MethodPost, unitPath(u.Name)+"/images", nil, body)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(&images); err != nil {
		return nil, fmt.Errorf("pull the images of %s: invalid response: %w", u.Name, err)
	}
	return images, nil
}
