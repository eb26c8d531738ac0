package images

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/strakeproject/strake/internal/container/imagearchive"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/unit"
)

// peers are the machines that hand images to each other. A copy has these steps:
//
//  1. The receiver asks all peers with GET ?id=ID. Each peer that has the image answers with an offer.
//  2. The receiver sends the layers that it has with POST ?id=ID. The peer streams an archive of the other ones,
//     straight from Podman's storage. If that fails, the receiver asks for the whole output of "podman save".
//  3. The receiver unpacks the stream on the disk of Podman, and checks the ID and each layer.
//  4. Podman pulls the image from that folder. So a stream that ends early never reaches Podman.
type peers struct {
	URLs   func(context.Context) ([]string, error)
	Client *http.Client
}

const (
	offerTimeout = 5 * time.Second
	// copyTimeout limits a whole copy.
	copyTimeout = 6 * time.Hour
	// maxAsked is the number of peers that a machine asks at once.
	maxAsked = 32
	// maxSends is the number of images that a machine sends at once.
	maxSends = 2
)

type offer struct {
	ID           string   `json:"id"`
	Architecture string   `json:"architecture"`
	IsOCI        bool     `json:"oci,omitempty"`
	Layers       []string `json:"layers"`

	url string
}

type copyRequest struct {
	Omit []string `json:"omit"`
	// IsWhole asks for the output of "podman save".
	IsWhole bool `json:"whole,omitempty"`
}

// ServeImage hands the images of this machine to its peers. It checks no credentials: serve it only behind mutual TLS.
func (s *Store) ServeImage(w http.ResponseWriter, req *http.Request) {
	found, err := s.findID(req.Context(), req.URL.Query().Get("id"))
	switch {
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	case found.ID == "":
		http.Error(w, "this machine does not have the image", http.StatusNotFound)
	case req.Method == http.MethodGet:
		o := offer{ID: found.ID, Architecture: found.Architecture, IsOCI: found.isOCI(), Layers: found.layers()}
		_ = json.NewEncoder(w).Encode(o)
	default:
		out := &patientWriter{w: w}
		err := s.send(req.Context(), out, found, req.Body)
		if err != nil && out.hasBegun {
			panic(http.ErrAbortHandler)
		} else if err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
		}
	}
}

func (s *Store) send(ctx context.Context, w io.Writer, image Stored, body io.Reader) error {
	var request copyRequest
	if err := json.NewDecoder(io.LimitReader(body, 1<<20)).Decode(&request); err != nil {
		return err
	}
	select {
	case s.sends <- struct{}{}:
		defer func() { <-s.sends }()
	case <-ctx.Done():
		return ctx.Err()
	}
	compressed, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<20))
	if err != nil {
		return err
	}
	if config, layers, ok := readParts(ctx, image, request.Omit); ok && !request.IsWhole {
		err = imagearchive.Write(compressed, config, layers)
	} else {
		err = s.save(ctx, image, func(archive io.Reader) error { _, err := io.Copy(compressed, archive); return err })
	}
	if err != nil {
		return err
	}
	return compressed.Close()
}

// save passes the output of "podman save" to use.
func (s *Store) save(ctx context.Context, image Stored, use func(archive io.Reader) error) error {
	dir, err := s.tempDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	var largest int64 // Podman writes each layer to a file first
	sizes := storedLayers()
	for _, id := range image.layers() {
		largest = max(largest, sizes[id])
	}
	if err := imagearchive.Guard(dir).Check(largest); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	var saving sync.WaitGroup
	defer saving.Wait()
	defer cancel()
	saved, out := io.Pipe()
	defer saved.Close()
	saving.Go(func() {
		save := command.Stream{Out: out, Env: []string{"TMPDIR=" + dir}}
		out.CloseWithError(save.Run(ctx, copyTimeout, "podman", "save", "--quiet", "--format=docker-archive", image.ID))
	})
	if err := use(saved); err != nil {
		return fmt.Errorf("save image %.12s: %w", image.ID, err)
	}
	return nil
}

// patientWriter replaces the server's time limit for a whole response by one for each write.
type patientWriter struct {
	w        http.ResponseWriter
	hasBegun bool
}

func (p *patientWriter) Write(data []byte) (int, error) {
	p.hasBegun = true
	control := http.NewResponseController(p.w)
	_ = control.SetWriteDeadline(time.Now().Add(silence.Limit)) // without deadlines, the context ends the copy
	defer func() { _ = control.SetWriteDeadline(time.Time{}) }()
	return p.w.Write(data)
}

// offers yields the peers that have an image, the fastest first. It closes the channel after the last answer.
func (s *Store) offers(ctx context.Context, id string) (<-chan offer, error) {
	if s.peers == nil {
		return nil, errors.New("the machines do not share images")
	}
	urls, err := s.peers.URLs(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the other machines: %w", err)
	}
	offers := make(chan offer, len(urls))
	go func() {
		var asks sync.WaitGroup
		slots := make(chan struct{}, maxAsked)
		for _, url := range urls {
			slots <- struct{}{}
			asks.Go(func() {
				defer func() { <-slots }()
				if o := s.ask(ctx, url+"?id="+id); o.ID == id {
					offers <- o
				}
			})
		}
		asks.Wait()
		close(offers)
	}()
	return offers, nil
}

// ask returns the zero value if a peer lacks the image, is down, or is too old.
func (s *Store) ask(ctx context.Context, url string) offer {
	ctx, cancel := context.WithTimeout(ctx, offerTimeout)
	defer cancel()
	body, err := s.peers.request(ctx, http.MethodGet, url, nil)
	if err != nil {
		return offer{}
	}
	defer body.Close()
	o := offer{url: url}
	if json.NewDecoder(io.LimitReader(body, 1<<20)).Decode(&o) != nil {
		return offer{}
	}
	return o
}

func (p *peers) request(ctx context.Context, method, url string, body []byte) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	resp, err := p.Client.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		defer resp.Body.Close()
		text, _ := io.ReadAll(io.LimitReader(resp.Body, 1000)) // the status is enough
		return nil, fmt.Errorf("on %s: %s", req.URL.Hostname(), cmp.Or(string(bytes.TrimSpace(text)), resp.Status))
	}
	return resp.Body, nil
}

// copy gets an image from a peer, unless the machine has it. It takes only an architecture that the callback accepts.
// An own image may also come from the backups. The image has the tag of [unit.Image.Tag] afterwards.
// The caller must hold s.mu for reading.
func (s *Store) copy(ctx context.Context, image unit.Image, id string, accepts func(architecture string) bool) error {
	done := make(chan struct{})
	for { // instances that start at once share a copy
		other, isBusy := s.copies.LoadOrStore(id, done)
		if !isBusy {
			break
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer close(done)
	defer s.copies.Delete(id)
	found, err := s.findID(ctx, id)
	if err != nil {
		return err
	}
	if found.ID != "" {
		return s.tagCopy(ctx, found, image.Repository)
	}
	ctx, cancel := context.WithTimeout(ctx, copyTimeout)
	defer cancel()
	err = s.copyFromPeers(ctx, image.Repository, id, accepts)
	mayHaveBackup := image.IsOwn() && s.readBackup != nil
	if err == nil || !mayHaveBackup || errors.Is(err, imagearchive.ErrNoSpace) {
		return err
	}
	return addBackupError(err, s.restore(ctx, image.Repository, id))
}

func (s *Store) copyFromPeers(ctx context.Context, repository, id string, accepts func(architecture string) bool) error {
	offers, err := s.offers(ctx, id)
	if err != nil {
		return err
	}
	err = imagearchive.ErrNoSource
	for o := range offers {
		if !accepts(o.Architecture) {
			continue
		}
		err = s.receive(ctx, o, repository, storedLayers())
		isHopeless := errors.Is(err, imagearchive.ErrNoSpace) || errors.Is(err, silence.ErrStalled)
		if err != nil && !isHopeless { // a layer may have gone since, or be unusable
			err = s.receive(ctx, o, repository, nil)
		}
		if err == nil {
			return nil
		}
	}
	return err
}

func (s *Store) receive(ctx context.Context, o offer, repository string, present map[string]int64) error {
	dir, err := s.tempDir()
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	image, err := s.download(ctx, o, dir, present)
	if err != nil {
		return err
	}
	return s.add(ctx, dir, image, repository)
}

// download unpacks the image of an offer without the present layers. If these are nil, it asks for the whole.
func (s *Store) download(ctx context.Context, o offer, dir string, present map[string]int64) (image imagearchive.Image, _ error) {
	request := copyRequest{IsWhole: present == nil}
	for _, id := range o.Layers {
		if _, ok := present[id]; ok {
			request.Omit = append(request.Omit, id)
		}
	}
	text, err := json.Marshal(request)
	if err != nil {
		return image, err
	}
	streaming, watchdog := silence.Watch(ctx, silence.Limit)
	defer watchdog.Stop()
	body, err := s.peers.request(streaming, http.MethodPost, o.url, text)
	if err != nil {
		return image, err
	}
	defer body.Close()
	image, err = unpackOne(watchdog.Reader(body), dir, o.ID, present)
	image.IsOCI = o.IsOCI
	return image, err
}

// unpackOne is imagearchive.Unpack for an archive that must have the image with an ID.
func unpackOne(archive io.Reader, dir, id string, present map[string]int64) (imagearchive.Image, error) {
	images, err := imagearchive.Unpack(archive, dir, present)
	if err != nil {
		return imagearchive.Image{}, err
	}
	i := slices.IndexFunc(images, func(image imagearchive.Image) bool { return image.ID == id })
	if i < 0 {
		return imagearchive.Image{}, fmt.Errorf("the archive has the image %.12s instead", images[0].ID)
	}
	return images[i], nil
}

// add hands an unpacked image to Podman, and tags it. It goes on if ctx ends, because a killed Podman leaves layers behind.
func (s *Store) add(ctx context.Context, dir string, image imagearchive.Image, repository string) error {
	s.adding.Lock()
	defer s.adding.Unlock()
	ctx = context.WithoutCancel(ctx)
	found, err := s.findID(ctx, image.ID)
	if err != nil {
		return err
	}
	if found.ID != "" {
		return s.tagCopy(ctx, found, repository)
	}
	if err := imagearchive.Guard(dir).Check(2 * image.Size); err != nil { // Podman copies each layer before it unpacks it
		return err
	}
	if err := image.Select(dir); err != nil {
		return err
	}
	if err := pullFolder(ctx, dir, nil); err != nil {
		return fmt.Errorf("podman has refused the image: %w", err)
	}
	if found, err = s.findID(ctx, image.ID); err != nil || found.ID == "" {
		return cmp.Or(err, fmt.Errorf("podman has given the image %.12s another ID", image.ID))
	}
	return s.tagCopy(ctx, found, repository)
}

// pullFolder lets Podman take the image that is selected in a folder. Its temporary files go there, too.
func pullFolder(ctx context.Context, dir string, flags []string) error {
	argv := slices.Concat([]string{"podman", "pull", "--quiet"}, flags, []string{"dir:" + dir})
	return command.Stream{Env: []string{"TMPDIR=" + dir}}.Run(ctx, pullTimeout, argv...)
}
