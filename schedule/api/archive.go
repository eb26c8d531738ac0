package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
)

const (
	archivePath = "archive"
	// resultTrailer follows an export. It is "ok", or the quoted reason of a failure.
	resultTrailer = "Export-Result"
)

type importResult struct {
	Kept string `json:"kept,omitempty"`
}

// tarBody is a body that request sends as it is.
type tarBody struct{ io.Reader }

// transfer is request for a large body in either direction. It ends a connection that stalls. The upload may be nil.
func (c *Client) transfer(ctx context.Context, method, path string, query url.Values, upload io.Reader) (*http.Response, error) {
	ctx, watchdog := silence.Watch(ctx, silence.Limit)
	var body any
	if upload != nil {
		body = tarBody{watchdog.Upload(upload)}
	}
	resp, err := c.request(ctx, method, path, query, body)
	if err != nil {
		watchdog.Stop()
		return nil, err
	}
	resp.Body = watchedBody{watchdog.Reader(resp.Body), resp.Body, watchdog}
	return resp, nil
}

type watchedBody struct {
	io.Reader
	body     io.Closer
	watchdog *silence.Watchdog
}

func (b watchedBody) Close() error {
	defer b.watchdog.Stop()
	return b.body.Close()
}

// ExportVolume writes the files of a volume as they were at one moment. It stops no unit, and fails if
// they change meanwhile. After an error, the output is unusable.
//
// ClientConfig.Timeout does not apply.
func (c *Client) ExportVolume(ctx context.Context, name, machineID string, w io.Writer) error {
	resp, err := c.transfer(ctx, http.MethodGet, archivePath, url.Values{"name": {name}, "machineID": {machineID}}, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(w, resp.Body); err != nil {
		return fmt.Errorf("the export was interrupted: %w", err)
	}
	result := resp.Trailer.Get(resultTrailer)
	if reason, err := strconv.Unquote(result); err == nil {
		return &Error{Code: http.StatusConflict, Message: reason}
	}
	if result != "ok" {
		return errors.New("the server has not confirmed the export; a proxy may have dropped its trailer")
	}
	return nil
}

// ImportVolume replaces the files of a volume that no unit uses. The input may be compressed with gzip. The
// result is the path of the former files on the machine, or "" if there were none.
//
// ClientConfig.Timeout does not apply.
func (c *Client) ImportVolume(ctx context.Context, name, machineID string, r io.Reader) (kept string, _ error) {
	resp, err := c.transfer(ctx, http.MethodPut, archivePath, url.Values{"name": {name}, "machineID": {machineID}}, r)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	var result importResult
	if err := json.NewDecoder(resp.Body).Decode(&result); err != nil {
		return "", fmt.Errorf("import volume %s: invalid response: %w", name, err)
	}
	return result.Kept, nil
}

// CreateVolume makes a volume of Podman with the files of a tar file, for example an external volume of a
// Compose project. It fails if the machine has the volume, or a record names it.
//
// ClientConfig.Timeout does not apply.
func (c *Client) CreateVolume(ctx context.Context, name, machineID string, r io.Reader) error {
	resp, err := c.transfer(ctx, http.MethodPost, archivePath, url.Values{"name": {name}, "machineID": {machineID}}, r)
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

// archiveFailure returns the error for the client.
func archiveFailure(name string, err error) *Error {
	if e, isPassedOn := errors.AsType[*Error](err); isPassedOn {
		return e
	}
	return failureOf(http.StatusConflict, fmt.Errorf("volume %s: %w", name, err))
}

const noArchives = "this server cannot export or import volumes"

func (s *Server) exportVolume(w http.ResponseWriter, r *http.Request, _ string) error {
	if s.cfg.Backend.Archives == nil {
		return failure(http.StatusNotImplemented, noArchives)
	}
	name, out := r.URL.Query().Get("name"), &exportWriter{w: w}
	buffered := bufio.NewWriterSize(out, 64<<10)
	err := s.cfg.Backend.Archives.ExportVolume(r.Context(), name, r.URL.Query().Get("machineID"), buffered)
	if err != nil && !out.hasBegun {
		return archiveFailure(name, err)
	}
	_ = s.record(r, nil, "", "exported the volume "+name) // also a part of it
	result := "ok"
	if err = errors.Join(err, buffered.Flush()); err != nil {
		result = strconv.QuoteToASCII(archiveFailure(name, err).Message)
	}
	w.Header().Set(resultTrailer, result)
	return nil
}

type exportWriter struct {
	w        http.ResponseWriter
	hasBegun bool
}

func (e *exportWriter) Write(p []byte) (int, error) {
	if !e.hasBegun {
		e.hasBegun = true
		e.w.Header().Set("Content-Type", "application/x-tar")
		e.w.Header().Set("Trailer", resultTrailer)
	}
	control := http.NewResponseController(e.w)
	_ = control.SetWriteDeadline(time.Now().Add(silence.Limit)) // without deadlines, the context ends the export
	defer func() { _ = control.SetWriteDeadline(time.Time{}) }()
	return e.w.Write(p)
}

func (s *Server) importVolume(w http.ResponseWriter, r *http.Request, _ string) error {
	if s.cfg.Backend.Archives == nil {
		return failure(http.StatusNotImplemented, noArchives)
	}
	name := r.URL.Query().Get("name")
	kept, err := s.cfg.Backend.Archives.ImportVolume(r.Context(), name, r.URL.Query().Get("machineID"), importReader{r.Body, http.NewResponseController(w)})
	if err != nil {
		return archiveFailure(name, err)
	}
	return send(w, importResult{kept}, s.record(r, nil, "", "imported the volume "+name))
}

func (s *Server) createVolume(w http.ResponseWriter, r *http.Request, _ string) error {
	creator, ok := s.cfg.Backend.Archives.(backend.VolumeCreator)
	if !ok {
		return failure(http.StatusNotImplemented, noArchives)
	}
	name := r.URL.Query().Get("name")
	if err := creator.CreateVolume(r.Context(), name, r.URL.Query().Get("machineID"), importReader{r.Body, http.NewResponseController(w)}); err != nil {
		return archiveFailure(name, err)
	}
	return send(w, importResult{}, s.record(r, nil, "", "created the volume "+name))
}

// importReader replaces the server's time limit for a whole request by one for each read.
type importReader struct {
	io.Reader
	control *http.ResponseController
}

func (r importReader) Read(p []byte) (int, error) {
	_ = r.control.SetReadDeadline(time.Now().Add(silence.Limit)) // without deadlines, there is no limit to replace
	defer func() { _ = r.control.SetReadDeadline(time.Time{}) }()
	return r.Reader.Read(p)
}
