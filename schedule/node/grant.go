//go:build linux

package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/access/author"
	"github.com/strakeproject/strake/schedule/internal/access/grant"
)

// Grant lets a person or a program use the API, the metrics and the web page of all machines. Or it is an
// unused [Invite].
type Grant struct {
	Name string
	// Role, Created and Author are empty for an invite, and only that expires.
	Role             api.Role
	Created, Expires time.Time
	Author           string
}

// AddGrant returns the token of a new grant, for ClientConfig.Token of package api. The cluster keeps only its hash.
func (c *Client) AddGrant(ctx context.Context, name string, role api.Role) (token string, err error) {
	if err := c.refresh(ctx); err != nil {
		return "", err
	}
	if token, err = c.grants.Add(ctx, name, role, c.author); err != nil {
		return "", err
	}
	return token, c.record(ctx, nil, fmt.Sprintf("added the grant %s with the role %s", name, role))
}

// Endpoints returns the URLs of the API on all machines, this machine first. Join them with commas for
// ClientConfig.Endpoint of package api.
func (c *Client) Endpoints() []string {
	self := c.id.Self()
	all := []string{c.cfg.apiURL(self)}
	for _, m := range c.id.Machines() {
		if m.ID != self.ID {
			all = append(all, c.cfg.apiURL(m))
		}
	}
	return all
}

// Grants returns the grants and the unused invites, sorted by name.
func (c *Client) Grants(ctx context.Context) (all []Grant, err error) {
	if err := c.refresh(ctx); err != nil {
		return nil, err
	}
	grants, _, err := c.grants.Read(ctx)
	for _, g := range grants {
		all = append(all, Grant{Name: g.Name, Role: g.Role, Created: g.Created, Author: g.Author})
	}
	tokens, errTokens := c.id.Tokens(ctx, c.Store())
	for id, expires := range tokens {
		all = append(all, Grant{Name: grant.JoinPrefix + id, Expires: expires})
	}
	slices.SortFunc(all, func(a, b Grant) int { return cmp.Compare(a.Name, b.Name) })
	return all, cmp.Or(err, errTokens)
}

// RemoveGrant removes a grant or an invite. Each machine with a quorum ends the open requests of the grant at once.
func (c *Client) RemoveGrant(ctx context.Context, name string) error {
	all, err := c.Grants(ctx)
	if err != nil {
		return err
	}
	if id, ok := strings.CutPrefix(name, grant.JoinPrefix); ok && slices.ContainsFunc(all, func(g Grant) bool { return g.Name == name }) {
		return c.record(ctx, c.id.CancelToken(ctx, c.Store(), id), "removed the join token "+name)
	}
	return c.record(ctx, c.grants.Remove(ctx, name), "removed the grant "+name)
}

// record adds a change to the history, unless it has failed, and returns that error.
func (c *Client) record(ctx context.Context, err error, text string) error {
	if err == nil {
		if failed := author.Record(ctx, c.registry, c.author, "", text); failed != nil {
			c.cfg.Logger.Warn("failed to record a change", "change", text, "err", failed)
		}
	}
	return err
}

// admit serves a request with a grant, or else only the machines of the cluster.
func (n *Node) admit(next http.Handler) http.HandlerFunc {
	forMachines := n.id.Require(next)
	return func(w http.ResponseWriter, r *http.Request) {
		token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
		if !ok || n.id.Verify(*r.TLS) == nil {
			forMachines.ServeHTTP(w, r)
			return
		}
		ctx, err := n.grants.Admit(r.Context(), token)
		if err == nil {
			next.ServeHTTP(w, r.WithContext(ctx))
			return
		}
		refusal := api.Error{Code: http.StatusUnauthorized, Message: api.ErrNoGrant.Error()}
		if !errors.Is(err, api.ErrNoGrant) {
			refusal = api.Error{Code: http.StatusServiceUnavailable, Message: "the store has no quorum, so this machine cannot check the grant"}
		}
		w.WriteHeader(refusal.Code)
		_ = json.NewEncoder(w).Encode(map[string]api.Error{"error": refusal}) // the client may have left
	}
}
