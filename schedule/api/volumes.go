package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"github.com/strakeproject/strake/schedule/registry"
)

type volumeList struct {
	Volumes []registry.Volume `json:"volumes,omitempty"`
}

// Volumes lists the records of volumes, including forgotten ones. If the server is too old to have
// them, the error matches [errors.ErrUnsupported].
func (c *Client) Volumes(ctx context.Context) ([]registry.Volume, error) {
	list, err := get[volumeList](ctx, c, "volumes", nil)
	if isUnknownRoute(err) {
		err = fmt.Errorf("the server keeps no records of volumes, upgrade it: %w", errors.ErrUnsupported)
	}
	return list.Volumes, err
}

// ForgetVolume ends the record that a machine has a volume. See [registry.Registry.ForgetVolume].
func (c *Client) ForgetVolume(ctx context.Context, name, machineID string) error {
	return c.do(ctx, http.MethodDelete, "volumes", url.Values{"name": {name}, "machineID": {machineID}}, nil, nil)
}

func (s *Server) serveVolumes(w http.ResponseWriter, r *http.Request) {
	switch r.Method {
	case http.MethodGet:
		all, err := s.reg.Volumes(r.Context())
		if err != nil {
			s.failInternal(w, err)
			return
		}
		s.send(w, http.StatusOK, volumeList{all})
	case http.MethodDelete:
		s.sendResult(w, http.StatusNoContent, s.reg.ForgetVolume(r.Context(), r.URL.Query().Get("name"), r.URL.Query().Get("machineID")))
	default:
		s.fail(w, http.StatusMethodNotAllowed, "only GET and DELETE supported against this resource")
	}
}
