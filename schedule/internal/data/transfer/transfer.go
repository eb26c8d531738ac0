//go:build linux

// Package transfer copies the volumes of a move between two machines. For each volume, the target
//
//  1. asks the source for its size, and checks that it has room and no unknown files in that place,
//  2. receives the files in a directory beside that place, and verifies them,
//  3. renames an earlier copy, and gives its name to the new one.
//
// At the end, it checks that no volume has changed on the source since step 1.
// The source only reads. No unit uses the copy before the engine has changed the records of all volumes.
package transfer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/silence"
	"github.com/strakeproject/strake/schedule/internal/data/filetree"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Path is the route of a Copier, below [record.Machine.Endpoint].
const Path = "/strake/v1/volume"

// Copier is both ends of a transfer on one machine. It implements agentparts.Copier.
type Copier struct {
	reg        *recordstore.Registry
	runner     unit.Runner
	containers unit.Containers // the runner, or nil if it runs no containers
	machine    string
	transport  http.RoundTripper
	busy       chan struct{} // has an element during Copy: a cancelled call must end before the next begins
}

// New returns the Copier of a machine.
func New(reg *recordstore.Registry, runner unit.Runner, machineID string, transport http.RoundTripper) *Copier {
	containers, _ := runner.(unit.Containers)
	return &Copier{reg, runner, containers, machineID, transport, make(chan struct{}, 1)}
}

// summary describes a volume on the source.
type summary struct {
	filetree.Usage
	Settings []byte `json:"settings,omitempty"` // see unit.Containers
	Changes  []byte `json:"changes"`            // see filetree.ChangeTimes

	Parents []parent `json:"parents,omitempty"` // the folders above the volume, the nearest first
}

type parent struct {
	Name string `json:"name"`
	UID  uint32 `json:"uid"`
	GID  uint32 `json:"gid"`
	Mode uint32 `json:"mode"`
}

func parentsOf(path string) (all []parent) {
	var s unix.Stat_t
	for dir := filepath.Dir(path); dir != filepath.Dir(dir) && unix.Stat(dir, &s) == nil; dir = filepath.Dir(dir) { // measure reports the error
		all = append(all, parent{filepath.Base(dir), s.Uid, s.Gid, s.Mode &^ unix.S_IFMT})
	}
	return all
}

// measure omits Changes while the units still run.
func (s *summary) measure(ctx context.Context, m record.Move, path string) (err error) {
	if s.Usage, err = filetree.Measure(ctx, path); err == nil && m.Phase == record.MoveCopying {
		s.Changes, err = filetree.ChangeTimes(ctx, path)
	}
	return err
}

// ServeHTTP serves the files of a volume while its move is copying, and the summary also while it is
// preparing. A request names a move and an index in its Volumes, never a path. The caller authenticates it.
func (c *Copier) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, query := r.Context(), r.URL.Query()
	moves, err := c.reg.Moves(ctx)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	wantsFiles := query.Get("part") == "files"
	n, err := strconv.Atoi(query.Get("volume"))
	i := slices.IndexFunc(moves, func(m record.Move) bool {
		return m.Batch == query.Get("batch") && m.From == c.machine && (m.Phase == record.MoveCopying || m.Phase == record.MovePreparing && !wantsFiles)
	})
	if err != nil || i < 0 || n < 0 || n >= len(moves[i].Volumes) {
		http.Error(w, "no move is copying this volume", http.StatusNotFound)
		return
	}
	path, settings, err := c.inspect(ctx, moves[i].Volumes[n])
	s := summary{Settings: settings, Parents: parentsOf(path)}
	if err == nil && !wantsFiles {
		err = errors.Join(s.measure(ctx, moves[i], path), c.checkLinks(ctx, moves[i], moves[i].Volumes[n], path))
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		http.Error(w, err.Error()+"; if it has no data, or you copy it yourself, see: fleetctl volume forget --help", http.StatusNotFound)
	case err != nil:
		http.Error(w, err.Error(), http.StatusConflict)
	case wantsFiles:
		_ = filetree.Send(ctx, w, path) // the target reports the error
	default:
		_ = json.NewEncoder(w).Encode(s)
	}
}

// isPart reports whether the names say that a volume travels inside another one.
func isPart(v, of unit.Volume) bool {
	return v.IsFolder() == of.IsFolder() && strings.HasPrefix(v.Name, of.Name+"/")
}

// checkLinks fails unless the disk agrees with isPart about the volume at root. A copy follows no links, so
// it would leave data behind, or turn shared files into two copies.
func (c *Copier) checkLinks(ctx context.Context, m record.Move, v unit.Volume, root string) error {
	for _, o := range m.Volumes {
		if o == v {
			continue
		}
		path, _, err := c.inspect(ctx, o)
		if err == nil {
			_, err = os.Lstat(path)
		}
		switch isInside := strings.HasPrefix(path+"/", root+"/"); {
		case errors.Is(err, fs.ErrNotExist): // it has no files to lose
		case err != nil:
			return fmt.Errorf("volume %s: %w", o.Name, err)
		case isPart(o, v) && !isInside:
			return fmt.Errorf("a link leads %s out of %s: move the data by hand", o.Name, v.Name)
		case !isPart(o, v) && isInside:
			return fmt.Errorf("%s is another name for files in %s: move the data by hand", o.Name, v.Name)
		}
	}
	return nil
}

// inspect returns the place of a volume on this machine. If that is a link, it returns the link's target.
func (c *Copier) inspect(ctx context.Context, v unit.Volume) (path string, settings []byte, err error) {
	switch {
	case c.containers != nil:
		path, settings, err = c.containers.InspectVolume(ctx, v)
	case filepath.IsAbs(v.Name):
		path = v.Name
	default:
		err = errors.New("the machine can copy only absolute paths")
	}
	if _, missing := os.Lstat(path); err == nil && missing == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	return path, settings, err
}

// get requests a part of a volume from the source, and passes the response to a function.
func (c *Copier) get(ctx context.Context, m record.Move, volume int, part string, read func(io.Reader) error) error {
	query := fmt.Sprintf("batch=%s&volume=%d&part=%s", m.Batch, volume, part)
	return Get(ctx, c.reg, c.transport, m.From, query, silence.Limit, func(r io.Reader, _ *http.Response) error { return read(r) })
}

// Get sends a query to Path on a machine. It ends the request if that sends nothing for the time limit.
func Get(ctx context.Context, reg *recordstore.Registry, transport http.RoundTripper, machine, query string, limit time.Duration, read func(io.Reader, *http.Response) error) error {
	machines, err := reg.Machines(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(machines, func(source record.Machine) bool { return source.ID == machine })
	if i < 0 || !strings.HasPrefix(machines[i].Endpoint, "https://") {
		return errors.New("the source is out of reach over TLS")
	}
	ctx, watchdog := silence.Watch(ctx, limit)
	defer watchdog.Stop()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, machines[i].Endpoint+Path+"?"+query, nil)
	if err != nil {
		return err
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(response.Body, 1024)) // a part of the reason is enough
		return fmt.Errorf("on the source: %s", strings.TrimSpace(string(text)))
	}
	return read(watchdog.Reader(response.Body), response)
}
