package api

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"sync"
	"time"

	"github.com/klauspost/compress/gzip"

	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/unit"
)

var _ backend.Builder = (*Client)(nil)

const (
	buildsPath = "builds"
	// buildHeartbeat keeps a proxy from closing the response of a quiet build.
	buildHeartbeat = 15 * time.Second
	noBuilder      = "this server cannot build images"
)

// buildFrame is a line of the response to a build. The last one has Image or Error. An empty one is a heartbeat.
type buildFrame struct {
	Output []byte      `json:"output,omitempty"`
	Image  *unit.Image `json:"image,omitempty"`
	Error  string      `json:"error,omitempty"`
}

// Build builds an image from a context in a tar file, on one machine with the architecture. It reads the whole
// context before it writes to output. It changes no unit: to run the image, roll out the result of
// [unit.File.WithImages]. If ctx ends, so does the build.
//
// ClientConfig.Timeout does not apply. The output may be nil.
func (c *Client) Build(ctx context.Context, b unit.Build, files io.Reader, output io.Writer) (unit.Image, error) {
	body, pipe := io.Pipe()
	defer body.Close()
	go func() { pipe.CloseWithError(writeBuild(pipe, b, files)) }()
	resp, err := c.transfer(ctx, http.MethodPost, buildsPath, nil, body)
	if err != nil {
		return unit.Image{}, explainBuild(err)
	}
	defer resp.Body.Close()
	for frames := json.NewDecoder(resp.Body); ; {
		var frame buildFrame
		if err := frames.Decode(&frame); err != nil {
			return unit.Image{}, fmt.Errorf("the connection is lost, which ends the build: %w", err)
		}
		switch {
		case frame.Error != "":
			return unit.Image{}, &Error{Code: http.StatusConflict, Message: frame.Error}
		case frame.Image != nil:
			return *frame.Image, nil
		}
		if _, err := cmp.Or(output, io.Discard).Write(frame.Output); err != nil {
			return unit.Image{}, err
		}
	}
}

// writeBuild writes the body of a request: a line of JSON, and then the context.
func writeBuild(w io.Writer, b unit.Build, files io.Reader) error {
	buffered := bufio.NewWriterSize(w, 64<<10)
	if err := json.NewEncoder(buffered).Encode(b); err != nil {
		return err
	}
	compressed, _ := gzip.NewWriterLevel(buffered, gzip.BestSpeed) // the level is valid
	if _, err := io.Copy(compressed, files); err != nil {
		return err
	}
	return errors.Join(compressed.Close(), buffered.Flush())
}

// BuildSources returns, by the ID of an image, each [unit.Build.Source] that has given the image. It leaves out
// an image that no machine has any more. If the cluster cannot build, the error matches [errors.ErrUnsupported].
func (c *Client) BuildSources(ctx context.Context, ids []string) (map[string][]string, error) {
	sources, err := get[map[string][]string](ctx, c, buildsPath, url.Values{"id": ids})
	return sources, explainBuild(err)
}

func explainBuild(err error) error {
	e, ok := errors.AsType[*Error](err)
	lacksBuilder := ok && e.Code == http.StatusNotImplemented
	if lacksBuilder || isUnknownRoute(err) {
		return fmt.Errorf("%s: %w", noBuilder, errors.ErrUnsupported)
	}
	return err
}

// hexHash matches the ID of an image, and the source of a build.
var hexHash = regexp.MustCompile(`^[0-9a-f]{64}$`)

func (s *Server) getBuildSources(w http.ResponseWriter, r *http.Request, _ string) error {
	if s.cfg.Backend.Builder == nil {
		return failure(http.StatusNotImplemented, noBuilder)
	}
	ids := r.URL.Query()["id"]
	for _, id := range ids {
		if !hexHash.MatchString(id) {
			return failure(http.StatusBadRequest, fmt.Sprintf("%q is not the ID of an image, with 64 digits", id))
		}
	}
	sources, err := s.cfg.Backend.Builder.BuildSources(r.Context(), ids)
	return send(w, sources, err)
}

func (s *Server) build(w http.ResponseWriter, r *http.Request, _ string) error {
	if s.cfg.Backend.Builder == nil {
		return failure(http.StatusNotImplemented, noBuilder)
	}
	b, files, err := readBuild(importReader{r.Body, http.NewResponseController(w)})
	if err != nil {
		return failure(http.StatusBadRequest, err.Error())
	}
	// The steps run as root, so no build runs without its event.
	if err := s.tryRecord(r, "", fmt.Sprintf("asked to build %s for %s", b.Image, b.Arch)); err != nil {
		return err
	}
	out := &buildStream{w: w, ended: make(chan struct{})}
	defer out.close()
	image, err := s.cfg.Backend.Builder.Build(r.Context(), b, files, out)
	last := buildFrame{Image: &image}
	if err != nil {
		refusal, isPassedOn := errors.AsType[*Error](err)
		if !isPassedOn {
			refusal = failureOf(http.StatusConflict, err)
		}
		if !out.hasBegun {
			return refusal
		}
		last = buildFrame{Error: cmp.Or(refusal.Message, flagtext.Of(refusal))}
	}
	_ = out.send(last) // an error means that the client has disconnected
	return nil
}

// imageName matches the characters in the name of an image.
var imageName = regexp.MustCompile(`^\w[\w.:/-]*$`)

const maxImageName = 255

// readBuild reads the first line of a body. It returns the rest as a tar file.
func readBuild(body io.Reader) (b unit.Build, files io.Reader, _ error) {
	line := json.NewDecoder(io.LimitReader(body, MaxBodyBytes))
	if err := line.Decode(&b); err != nil {
		return b, nil, fmt.Errorf("the first line must describe the build in at most %d bytes: %w", MaxBodyBytes, err)
	}
	switch {
	case len(b.Image) > maxImageName || !imageName.MatchString(b.Image):
		return b, nil, fmt.Errorf("%q is not the name of an image", b.Image)
	case !unit.IsArchitecture(b.Arch):
		return b, nil, fmt.Errorf("%q is not an architecture, such as amd64", b.Arch)
	case b.Source != "" && !hexHash.MatchString(b.Source):
		return b, nil, errors.New("the source must be a hash with 64 digits")
	}
	rest := bufio.NewReader(io.MultiReader(line.Buffered(), body))
	if end, err := rest.ReadByte(); err != nil || end != '\n' {
		return b, nil, errors.New("the context must follow the first line")
	}
	if magic, _ := rest.Peek(2); string(magic) != "\x1f\x8b" { // the next read reports an error
		return b, rest, nil
	}
	files, err := gzip.NewReader(rest)
	return b, files, err
}

// buildStream is the response to a build. It begins with the first frame, because HTTP/1 reads no body after that.
type buildStream struct {
	w         http.ResponseWriter
	ended     chan struct{}
	heartbeat sync.WaitGroup

	mu       sync.Mutex
	hasBegun bool // guarded by mu while the Builder runs
}

func (s *buildStream) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	return len(p), s.send(buildFrame{Output: p})
}

func (s *buildStream) send(frame buildFrame) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.hasBegun {
		s.hasBegun = true
		beginStream(s.w)
		s.heartbeat.Go(s.beat)
	}
	control := http.NewResponseController(s.w)
	_ = control.SetWriteDeadline(time.Now().Add(silence.Limit)) // without deadlines, the context ends the build
	defer func() { _ = control.SetWriteDeadline(time.Time{}) }()
	if err := json.NewEncoder(s.w).Encode(frame); err != nil {
		return err
	}
	_ = control.Flush() // optional: some writers cannot flush
	return nil
}

func (s *buildStream) beat() {
	for {
		select {
		case <-s.ended:
			return
		case <-time.After(buildHeartbeat):
			_ = s.send(buildFrame{}) // a lost client ends the request
		}
	}
}

func (s *buildStream) close() {
	close(s.ended)
	s.heartbeat.Wait()
}
