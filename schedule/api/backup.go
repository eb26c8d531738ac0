package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/strakeproject/strake/schedule/internal/data/backupround"
)

type startedBackup struct {
	Round int `json:"round"`
}

// BackupNow asks for a backup of the store and of each volume, and waits until the restore of each is
// tested. It needs [RoleAdmin]. report may be nil. The cluster goes on if ctx ends, and a retry is safe.
//
// The error names each backup that has failed. If backups are off, it is an [*Error] with code 409. If the server is
// too old, it matches [errors.ErrUnsupported].
func (c *Client) BackupNow(ctx context.Context, report func(step string)) error {
	return c.backUp(ctx, true, report)
}

// BackupChanges is like [Client.BackupNow], but saves only the volumes that have changed, and makes only the tests
// that are due.
func (c *Client) BackupChanges(ctx context.Context, report func(step string)) error {
	return c.backUp(ctx, false, report)
}

func (c *Client) backUp(ctx context.Context, withTests bool, report func(step string)) error {
	var started startedBackup
	err := c.do(ctx, http.MethodPost, "backup", url.Values{"test": {strconv.FormatBool(withTests)}}, nil, &started)
	if err != nil {
		return err
	}
	query := url.Values{"round": {strconv.Itoa(started.Round)}}
	read := func() (backupround.Progress, error) { return get[backupround.Progress](ctx, c, "backup", query) }
	return backupround.Wait(ctx, withTests, read, report)
}

func (s *Server) startBackup(w http.ResponseWriter, r *http.Request, _ string) error {
	round, err := backupround.Start(r.Context(), s.reg, r.URL.Query().Get("test") != "false")
	return send(w, startedBackup{round}, s.record(r, err, "", "asked for a backup"))
}

func (s *Server) getBackup(w http.ResponseWriter, r *http.Request, _ string) error {
	round, err := strconv.Atoi(r.URL.Query().Get("round"))
	if err != nil || round < 1 {
		return failure(http.StatusBadRequest, "round must be the number from POST /backup")
	}
	progress, err := backupround.Read(r.Context(), s.reg, round)
	return send(w, progress, err)
}
