package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

// backupListLimit is the time for which a request waits for the repository.
const backupListLimit = 20 * time.Second

// PointList has the recovery points of a volume group.
type PointList struct {
	// Points are sorted, newest first.
	Points []record.RecoveryPoint `json:"points"`
	// BackupError is the reason why Points has at most the last backup, or "".
	BackupError string `json:"backupError,omitempty"`
}

// RecoveryPoints lists the copies, the kept data and the backups of the group that has a volume of a machine. If the
// server is too old, the error matches [errors.ErrUnsupported].
func (c *Client) RecoveryPoints(ctx context.Context, volume, machineID string) (PointList, error) {
	list, err := get[PointList](ctx, c, "points", url.Values{"volume": {volume}, "machineID": {machineID}})
	return list, err
}

func (s *Server) listPoints(w http.ResponseWriter, r *http.Request, _ string) error {
	l, err := s.reg.Layout(r.Context())
	if err != nil {
		return err
	}
	volume := r.URL.Query().Get("volume")
	g := l.Groups.Of(volume, r.URL.Query().Get("machineID"))
	for _, v := range l.Volumes() {
		if v.Name == volume && v.Machine == r.URL.Query().Get("machineID") {
			g = l.BackupsOf(v)
		}
	}
	if g.Volumes == nil {
		return failure(http.StatusBadRequest, fmt.Sprintf("volume %s is in no pool of that machine and gets no backups, so it has no recovery points", volume))
	}
	var list PointList
	var backups []record.RecoveryPoint
	if l.Repository.Address != "" {
		backups, err = s.readBackups(r.Context(), g)
	}
	if err != nil {
		list.BackupError = err.Error()
	}
	list.Points = append([]record.RecoveryPoint{}, l.RecoveryPoints(g, backups)...)
	s.addSizes(r.Context(), list.Points)
	return sendJSON(w, http.StatusOK, list)
}

// readBackups returns nil only with an error.
func (s *Server) readBackups(ctx context.Context, g record.VolumeGroup) ([]record.RecoveryPoint, error) {
	if s.cfg.Backend.Backups == nil {
		return nil, errors.New("this machine does not read the repository")
	}
	ctx, cancel := context.WithTimeoutCause(ctx, backupListLimit, errors.New("timeout: the repository does not answer"))
	defer cancel()
	all, err := s.cfg.Backend.Backups.Backups(ctx, g)
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), err)
	}
	return append([]record.RecoveryPoint{}, all...), nil
}
