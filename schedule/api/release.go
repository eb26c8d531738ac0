package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/access/author"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	releasesPath = "releases"
	// maxReleaseBytes limits the body of a release, which has all its new files.
	maxReleaseBytes = 256 << 20
	// commitTime is the least time that a client gives to the upload and the commit of a release.
	commitTime = 10 * time.Minute
)

// ReleaseRequest asks for a release that differs from the present one in some units and secrets. The server adds the
// safe defaults to its new files, and refuses what would harm another application. Package deploy makes such a request
// from a folder.
type ReleaseRequest struct {
	Application record.ApplicationName `json:"application"`
	// Seen is the number of the last release that the sender has seen, or 0 for a new application.
	Seen int `json:"seen"`
	// Cause is ByApply, ByScale or ByDestroy.
	Cause  record.ReleaseCause `json:"cause"`
	Commit string              `json:"commit,omitempty"`
	// Put has the units to add or to replace, and Files has the files that the cluster may lack, by hash.
	Put   []ReleaseUnit       `json:"put,omitempty"`
	Files map[string][]Option `json:"files,omitempty"`
	// Remove names the units to destroy, and StartAgain the unchanged ones to start where they are down.
	Remove     []string `json:"remove,omitempty"`
	StartAgain []string `json:"startAgain,omitempty"`
	// Secrets has new values by name.
	Secrets map[string][]byte `json:"secrets,omitempty"`
	// Grace replaces the HealthGrace of the units that start without a rollout.
	Grace time.Duration `json:"grace,omitempty"`
	// TakeOver takes the sites, the secrets and the unused data of other applications. Continues names the applications
	// that the sender's folder has been before. Their data and secrets count as its own.
	TakeOver  bool                     `json:"takeOver,omitempty"`
	Continues []record.ApplicationName `json:"continues,omitempty"`
}

// ReleaseUnit is a unit in a [ReleaseRequest].
type ReleaseUnit struct {
	Name         string       `json:"name"`
	Hash         string       `json:"hash"`
	DesiredState record.State `json:"desiredState"`
	// Claim takes the unit into the application. Without it, an instance may have the application of its template.
	Claim bool `json:"claim,omitempty"`
}

type releaseList struct {
	Releases record.Releases `json:"releases"`
}

// Releases returns the kept releases of an application. An unknown application has none.
func (c *Client) Releases(ctx context.Context, application record.ApplicationName) (record.Releases, error) {
	list, err := get[releaseList](ctx, c, releasesPath, url.Values{"application": {string(application)}})
	return list.Releases, err
}

// Commit stores a release with one write, and returns it. The cluster then carries it out, also without the client. An
// error that matches record.ErrStaleRelease has changed nothing, and so has one with the code 400. A retry is safe.
func (c *Client) Commit(ctx context.Context, q ReleaseRequest) (r record.Release, err error) {
	err = c.postSlowly(ctx, releasesPath, q, &r)
	return r, err
}

// RollBack commits a release that goes back, or only plans it. An error that matches record.ErrStaleRelease or
// record.ErrDowngrade has changed nothing. A retry is safe.
func (c *Client) RollBack(ctx context.Context, q record.Rollback) (plan record.RollbackPlan, err error) {
	err = c.postSlowly(ctx, "rollbacks", q, &plan)
	return plan, err
}

// postSlowly is for a request whose time grows with the size of an application.
func (c *Client) postSlowly(ctx context.Context, path string, in, out any) error {
	ctx, cancel := context.WithTimeout(ctx, max(c.timeout, commitTime))
	defer cancel()
	resp, err := c.request(ctx, http.MethodPost, path, nil, in)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(out); err != nil {
		return fmt.Errorf("POST %s: invalid response: %w", path, err)
	}
	return nil
}

func (s *Server) listReleases(w http.ResponseWriter, r *http.Request, _ string) error {
	all, err := s.reg.Releases(r.Context(), record.ApplicationName(r.URL.Query().Get("application")))
	return send(w, releaseList{append(record.Releases{}, all...)}, err)
}

func (s *Server) commitRelease(w http.ResponseWriter, r *http.Request, _ string) error {
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(commitTime)) // some writers have no deadline
	r.Body = http.MaxBytesReader(w, r.Body, maxReleaseBytes)
	var body ReleaseRequest
	if err := readJSON(r, &body); err != nil {
		return err
	}
	q, err := body.parse()
	if err != nil {
		return failure(http.StatusBadRequest, err.Error())
	}
	q.Author = authorOf(r)
	committed, err := s.reg.Commit(r.Context(), q)
	if err != nil || committed.Number == q.Seen { // that release is under way already
		return send(w, committed, err)
	}
	return send(w, committed, s.record(r, nil, "", author.ReleaseChange(committed)))
}

// maxCommit leaves room for a long hash and a note.
const maxCommit = 100

func (body ReleaseRequest) parse() (q release.Request, _ error) {
	switch {
	case !slices.Contains([]record.ReleaseCause{record.ByApply, record.ByScale, record.ByDestroy}, body.Cause):
		return q, fmt.Errorf("invalid cause %q: expect apply, scale or destroy", body.Cause)
	case len(body.Application) > maxApplication:
		return q, fmt.Errorf("the name of an application has at most %d bytes", maxApplication)
	case len(body.Commit) > maxCommit:
		return q, fmt.Errorf("the name of a commit has at most %d bytes", maxCommit)
	}
	q = release.Request{
		Application: body.Application,
		Seen:        body.Seen,
		Cause:       body.Cause,
		Commit:      body.Commit,
		Remove:      body.Remove,
		StartAgain:  body.StartAgain,
		Grace:       body.Grace,
		Secrets:     body.Secrets,
		TakeOver:    body.TakeOver,
		Continues:   body.Continues,
	}
	files := map[string]*unit.File{}
	for hash, options := range body.Files {
		f, err := Unit{Options: options}.File()
		if err != nil {
			return q, fmt.Errorf("file %s: %w", hash, err)
		}
		files[f.Hash().String()] = f
	}
	for _, u := range body.Put {
		hash, err := unit.ParseHash(u.Hash)
		if err != nil {
			return q, fmt.Errorf("unit %s: %w", u.Name, err)
		}
		put := record.Unit{Name: u.Name, File: files[u.Hash], Hash: hash, DesiredState: u.DesiredState}
		if u.Claim {
			put.OwnApplication = body.Application
		}
		q.Put = append(q.Put, put)
	}
	return q, nil
}

func (s *Server) rollBack(w http.ResponseWriter, r *http.Request, _ string) error {
	var q record.Rollback
	if err := readJSON(r, &q); err != nil {
		return err
	}
	errAdmin := require(r, RoleAdmin)
	if errAdmin != nil && (q.Data || q.Points != nil) {
		return errAdmin
	}
	var check recordstore.ImageCheck
	if checker, ok := s.cfg.Backend.Images.(backend.ImageChecker); ok {
		check = checker.CheckImages
	}
	plan, err := s.reg.RollBack(r.Context(), q, authorOf(r), check)
	if errAdmin != nil { // other roles do not see whole files
		for i := range plan.Steps {
			plan.Steps[i].Diff = ""
		}
	}
	if !q.DryRun && plan.Release.Number != 0 {
		err = s.record(r, err, "", author.ReleaseChange(plan.Release))
	}
	return send(w, plan, err)
}
