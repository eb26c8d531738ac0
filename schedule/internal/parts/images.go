//go:build linux

package parts

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Images hands the images of this machine to the others, with GET and POST. PUT makes it get one from them.
// It checks no credentials: serve it only behind mutual TLS.
func (f *Set) Images() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case f.podman == nil:
			http.Error(w, "this machine has no images", http.StatusNotFound)
		case r.Method != http.MethodPut:
			f.images.ServeImage(w, r)
		default:
			name, id := r.URL.Query().Get("name"), r.URL.Query().Get("id")
			err := f.images.CopyImage(r.Context(), unit.Image{Repository: name, IDs: map[string]string{"": id}})
			if err == nil {
				_, err = f.images.HoldImage(r.Context(), name, id)
			}
			_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Minute)) // the copy may have outlasted the server's
			if err != nil {
				http.Error(w, err.Error(), http.StatusConflict)
			}
		}
	})
}

// imageMachines returns the machines with Podman that this one can reach, and this one if it has Podman.
func (f *Set) imageMachines(ctx context.Context) ([]record.Machine, error) {
	machines, err := f.cfg.records().Machines(ctx)
	return slices.DeleteFunc(machines, func(m record.Machine) bool {
		isReachable := m.Endpoint != "" || f.isSelf(m)
		return !m.Supplies || m.Facts["podman"] == "" || !isReachable
	}), err
}

func (f *Set) isSelf(m record.Machine) bool { return m.ID == f.cfg.Machine.ID }

func (f *Set) peerURLs(ctx context.Context) (urls []string, _ error) {
	machines, err := f.imageMachines(ctx)
	for _, m := range slices.DeleteFunc(machines, f.isSelf) {
		urls = append(urls, m.Endpoint+ImagesPath)
	}
	return urls, err
}

// rankKeepers puts the keepers of an image first. All versions have the same keepers, and so share their layers.
func rankKeepers(machines []record.Machine, image unit.Image) []record.Machine {
	rank := func(m record.Machine) string {
		return fmt.Sprintf("%t %x", len(m.Conditions) > 0, sha256.Sum256([]byte(m.ID+path.Base(image.Repository))))
	}
	return slices.SortedFunc(slices.Values(machines), func(a, b record.Machine) int { return strings.Compare(rank(a), rank(b)) })
}

// keepNewImage holds an image that this machine has just made, and hands it to a second machine.
func (f *Set) keepNewImage(ctx context.Context, name, id string, progress io.Writer) (unit.Image, error) {
	if f.podman == nil {
		return unit.Image{}, errors.New("this machine has no Podman")
	}
	image, err := f.images.HoldImage(ctx, name, id)
	if err != nil {
		return image, err
	}
	if _, err := f.handOver(ctx, image, image, progress); err != nil {
		f.cfg.Logger.Warn("no second machine has a new image yet", "image", name, "err", err)
	}
	return image, ctx.Err()
}

// hasImage reports whether any machine has the image with an ID.
func (f *Set) hasImage(ctx context.Context, id string) bool {
	return f.podman != nil && f.images.HasImage(ctx, id)
}

// handOver makes a second machine get an image of this one, and returns its name. That is "" if there is no other machine.
// It tries the keepers of the first image of an archive, because the images often share their base.
func (f *Set) handOver(ctx context.Context, image, first unit.Image, progress io.Writer) (host string, _ error) {
	machines, err := f.imageMachines(ctx)
	others := rankKeepers(slices.DeleteFunc(machines, f.isSelf), first)
	if f.peers == nil && len(others) > 0 {
		return "", errors.New("the machines do not share images")
	}
	for _, m := range others[:min(len(others), keeperCount)] {
		fmt.Fprintln(progress, "Copying the image to", m.Name())
		failed := f.sendImage(ctx, m, image)
		if failed == nil {
			return m.Name(), nil
		}
		err = errors.Join(err, fmt.Errorf("on %s: %w", m.Name(), failed))
	}
	return "", err
}

func (f *Set) sendImage(ctx context.Context, m record.Machine, image unit.Image) error {
	ctx, cancel := context.WithTimeout(ctx, pullLimit)
	defer cancel()
	for _, id := range image.IDs {
		query := url.Values{"name": {image.Repository}, "id": {id}}
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, m.Endpoint+ImagesPath+"?"+query.Encode(), nil)
		if err != nil {
			return err
		}
		resp, err := f.peers.Do(req)
		if err != nil {
			return err
		}
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 1000)) // the status is enough
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("%s: %s", resp.Status, strings.TrimSpace(string(text)))
		}
	}
	return nil
}

// imageLoader is the api.ImageLoader of a machine. Without Podman, it passes an archive on.
type imageLoader struct{ *Set }

func (f imageLoader) LoadImages(ctx context.Context, archive io.Reader, o api.LoadImageOptions) ([]api.LoadResult, error) {
	machines, err := f.imageMachines(ctx)
	if err != nil {
		return nil, err
	}
	self := slices.IndexFunc(machines, f.isSelf)
	if f.podman == nil || self < 0 {
		return f.passOn(ctx, slices.DeleteFunc(machines, f.isSelf), archive, o)
	}
	images, err := f.images.LoadImages(ctx, archive)
	if err != nil {
		return nil, err
	}
	earlier, err := f.cfg.records().LoadedImages(ctx)
	if err != nil {
		return nil, err
	}
	var results []api.LoadResult
	names := slices.Sorted(maps.Keys(images))
	for _, name := range names {
		result := api.LoadResult{Machines: []string{machines[self].Name()}}
		if second, err := f.handOver(ctx, images[name], images[names[0]], io.Discard); err != nil {
			result.Warnings = append(result.Warnings, "no second machine has it: "+err.Error())
		} else if second != "" {
			result.Machines = append(result.Machines, second)
		}
		result.LoadedImage = record.LoadedImage{Name: name, Image: images[name], Time: time.Now().UTC()}
		if i := slices.IndexFunc(earlier, func(l record.LoadedImage) bool { return l.Matches(name) }); i >= 0 && o.Add {
			result.Image.IDs = earlier[i].Image.IDs
			maps.Copy(result.Image.IDs, images[name].IDs)
		}
		if lacking := lackingArchitectures(machines, result.Image); lacking != nil {
			result.Warnings = append(result.Warnings, "it is not for the machines with "+strings.Join(lacking, " or "))
		}
		if err := f.cfg.records().SetLoadedImage(ctx, result.LoadedImage); err != nil {
			return nil, err
		}
		results = append(results, result)
	}
	return results, nil
}

func (f imageLoader) passOn(ctx context.Context, others []record.Machine, archive io.Reader, o api.LoadImageOptions) ([]api.LoadResult, error) {
	if len(others) == 0 {
		return nil, errNoPodman
	}
	client, err := f.client(ctx, others[0].ID)
	if err != nil {
		return nil, err
	}
	return client.LoadImages(ctx, archive, o)
}

var errNoPodman = errors.New("no machine that this one can reach has Podman")

func lackingArchitectures(machines []record.Machine, image unit.Image) (lacking []string) {
	for _, m := range machines {
		if architecture := m.Facts["arch"]; architecture != "" && image.IDs[architecture] == "" {
			lacking = append(lacking, architecture)
		}
	}
	slices.Sort(lacking)
	return slices.Compact(lacking)
}
