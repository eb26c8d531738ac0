package api

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/schedule/internal/access/author"
	"github.com/strakeproject/strake/schedule/internal/releases/proposal"
	"github.com/strakeproject/strake/schedule/internal/releases/unittext"
	"github.com/strakeproject/strake/schedule/record"
)

// Role says what a caller may do.
type Role string

// The roles. Each includes the ones before it.
const (
	// RoleRead sees states, events, journals and metrics, and unit files without their commands, variables and files.
	RoleRead Role = "read"
	// RoleOperate starts, stops, restarts, drains and undoes.
	RoleOperate Role = "operate"
	// RoleAdmin writes units and runs commands in them, so it is root on all machines.
	RoleAdmin Role = "admin"
)

// Allows reports whether a role includes another one. An unknown role allows nothing, and nothing allows it.
func (r Role) Allows(least Role) bool {
	order := []Role{RoleRead, RoleOperate, RoleAdmin}
	return slices.Contains(order, least) && slices.Index(order, r) >= slices.Index(order, least)
}

// Caller is the sender of a request.
type Caller struct {
	Name string // the author of its changes in the history
	Role Role
}

type (
	callerKey struct{}
	connKey   struct{}
)

// WithCaller returns the context for a request whose sender a handler in front of the [Server] has identified.
// Without it, a request has RoleAdmin, and the name of the socket's user or of the client.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns the caller of WithCaller, or the zero Caller.
func CallerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// Gate knows the grants of a cluster.
type Gate interface {
	// Admit returns a context with the [Caller] of a grant's token. The context ends when the grant is removed.
	// The caller must end ctx. The error is ErrNoGrant, or one of the store.
	Admit(ctx context.Context, token string) (context.Context, error)
}

// ErrNoGrant means that a token is wrong, or that its grant was removed. A retry fails again.
var ErrNoGrant = errors.New("the grant is wrong, or was removed")

const (
	authorHeader = "Strake-Author" // see ClientConfig.Author
	relayHeader  = "Strake-Relay"  // see ClientConfig.IsRelay
)

func roleOf(r *http.Request) Role {
	if c, ok := r.Context().Value(callerKey{}).(Caller); ok {
		return c.Role
	}
	return RoleAdmin
}

// require returns the response to a caller whose role is too low, or nil.
func require(r *http.Request, least Role) error {
	if roleOf(r).Allows(least) {
		return nil
	}
	return failure(http.StatusForbidden, fmt.Sprintf("this needs the role %s, and %s has the role %s", least, CallerOf(r.Context()).Name, roleOf(r)))
}

// authorOf returns the name of the sender of a request. Only a client on TCP without a grant can choose it.
func authorOf(r *http.Request) string {
	name, _ := url.PathUnescape(r.Header.Get(authorHeader)) // an invalid name is none
	switch conn, isSocket := r.Context().Value(connKey{}).(*net.UnixConn); {
	case CallerOf(r.Context()).Name != "":
		return CallerOf(r.Context()).Name
	case isSocket:
		return author.Peer(conn)
	case name == "" && r.TLS != nil && len(r.TLS.PeerCertificates) > 0:
		return "the certificate of " + r.TLS.PeerCertificates[0].Subject.CommonName
	}
	host, _, _ := net.SplitHostPort(r.RemoteAddr)
	return cmp.Or(strings.ToValidUTF8(name[:min(len(name), 100)], ""), "a client at "+host)
}

// record adds a change to the history, unless it has failed, and returns that error. The unit may be "".
func (s *Server) record(r *http.Request, err error, unit, text string) error {
	if err == nil {
		if failed := s.tryRecord(r, unit, text); failed != nil {
			s.log.Warn("failed to record a change", "author", authorOf(r), "change", text, "err", failed)
		}
	}
	return err
}

func (s *Server) tryRecord(r *http.Request, unit, text string) error {
	_, isSocket := r.Context().Value(connKey{}).(*net.UnixConn)
	if r.Header.Get(relayHeader) != "" && !isSocket && CallerOf(r.Context()).Name == "" {
		return nil
	}
	return author.Record(r.Context(), s.reg, authorOf(r), unit, text)
}

// machineName returns the name of a machine for the history.
func (s *Server) machineName(r *http.Request, id string) string {
	names, _ := s.reg.Names(r.Context()) // without them, it is the short ID
	return names.Of(id)
}

// unitFor returns a unit as the sender of a request may see it.
func unitFor(r *http.Request, u record.Unit) Unit {
	if roleOf(r).Allows(RoleAdmin) {
		if strings.HasPrefix(r.UserAgent(), fleetTools) {
			u.File = proposal.AsWritten(u)
		}
		return unitOf(u)
	}
	u.File = unittext.Hide(u.File)
	hidden := unitOf(u)
	hidden.HiddenHash = u.Hash.String()
	return hidden
}

// trustCluster returns the configuration for the cluster of a grant. The client asks for no name, so
// that it gets the certificate of the machine and not the one of the web page.
func trustCluster(g jointoken.Grant) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, InsecureSkipVerify: true, ServerName: "cluster.strake.invalid",
		VerifyConnection: func(c tls.ConnectionState) error {
			chain := c.PeerCertificates
			if len(chain) != 2 || jointoken.Hash(chain[1].Raw) != g.CA || chain[0].CheckSignatureFrom(chain[1]) != nil {
				return errors.New("the server is not a machine of the cluster that has made the grant; a restored cluster needs new grants")
			}
			return nil
		},
	}
}
