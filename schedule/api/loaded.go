package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// ImageLoader hands images to the cluster. A [Client] is one.
type ImageLoader interface {
	// LoadImages reads the output of "docker save" or "podman save", which may be compressed with gzip or zstd.
	// Each name in it becomes a [record.LoadedImage]. No unit changes until its next apply.
	LoadImages(ctx context.Context, archive io.Reader, o LoadImageOptions) ([]LoadResult, error)
}

// LoadImageOptions are the options of [ImageLoader.LoadImages].
type LoadImageOptions struct {
	// Add keeps the images that a name has for other architectures. Default: the name has only the new images.
	Add bool
}

// LoadResult is one name of an archive.
type LoadResult struct {
	record.LoadedImage
	// Machines are the names of the machines that have the image now.
	Machines []string `json:"machines"`
	Warnings []string `json:"warnings,omitempty"`
}

const loadedPath = "images"

type loadedList struct {
	Images []record.LoadedImage `json:"images"`
}

type loadResults struct {
	Images []LoadResult `json:"images"`
}

// LoadImages implements [ImageLoader]. ClientConfig.Timeout does not apply.
func (c *Client) LoadImages(ctx context.Context, archive io.Reader, o LoadImageOptions) ([]LoadResult, error) {
	resp, err := c.transfer(ctx, http.MethodPost, loadedPath, url.Values{"add": {strconv.FormatBool(o.Add)}}, archive)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var results loadResults
	if err := json.NewDecoder(resp.Body).Decode(&results); err != nil {
		return nil, fmt.Errorf("load images: invalid response: %w", err)
	}
	return results.Images, nil
}

// LoadedImages returns the loaded images, sorted by name. fleet 1.0 has none.
func (c *Client) LoadedImages(ctx context.Context) ([]record.LoadedImage, error) {
	list, err := get[loadedList](ctx, c, loadedPath, nil)
	return list.Images, ignoreUnknownRoute(err)
}

// RemoveLoadedImage forgets the name of a loaded image. Units keep their image.
func (c *Client) RemoveLoadedImage(ctx context.Context, name string) error {
	return c.do(ctx, http.MethodDelete, loadedPath, url.Values{"name": {name}}, nil, nil)
}

func (s *Server) listLoadedImages(w http.ResponseWriter, r *http.Request, _ string) error {
	all, err := s.reg.LoadedImages(r.Context())
	return send(w, loadedList{all}, err)
}

func (s *Server) removeLoadedImage(w http.ResponseWriter, r *http.Request, _ string) error {
	name := r.URL.Query().Get("name")
	err := s.record(r, s.reg.RemoveLoadedImage(r.Context(), name), "", "removed the loaded image "+name)
	if err == nil {
		w.WriteHeader(http.StatusNoContent)
	}
	return err
}

func (s *Server) loadImages(w http.ResponseWriter, r *http.Request, _ string) error {
	if s.cfg.Loader == nil {
		return failure(http.StatusNotImplemented, "this server cannot load images")
	}
	archive := importReader{r.Body, http.NewResponseController(w)}
	results, err := s.cfg.Loader.LoadImages(r.Context(), archive, LoadImageOptions{Add: r.URL.Query().Get("add") == "true"})
	if _, isPassedOn := errors.AsType[*Error](err); err != nil && !isPassedOn && !recordstore.IsOutage(err) {
		return failureOf(http.StatusConflict, err)
	}
	for _, result := range results {
		_ = s.record(r, nil, "", fmt.Sprintf("loaded the image %s (%.12s)", result.Name, result.Image.ID))
	}
	return send(w, loadResults{results}, err)
}
