package api

import (
	"context"
	"net/http"
	"path"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// nameList is the response to GET /names.
type nameList struct {
	Names record.Names `json:"names"`
}

func (s *Server) listNames(w http.ResponseWriter, r *http.Request, _ string) error {
	names, err := s.reg.Names(r.Context())
	return send(w, nameList{names}, err)
}

// Names returns the names of the machines. fleet 1.0 knows no machines that are down.
func (c *Client) Names(ctx context.Context) (record.Names, error) {
	if list, err := get[nameList](ctx, c, "names", nil); !isUnknownRoute(err) {
		return list.Names, err
	}
	machines, err := c.Machines(ctx)
	return layout.NamesOf(convert(machines, Machine.Stored)), err
}

// MachineName returns the name of one machine, for a message. If the request fails, it returns the short ID.
func (c *Client) MachineName(ctx context.Context, id string) string {
	names, _ := c.Names(ctx)
	return names.Of(id)
}

// MatchUnits returns the units that a user may mean by a name, or by a pattern of [path.Match]. Without a
// unit type, a pattern matches all types, and a name means the service, or else all other types.
func MatchUnits(units []Unit, pattern string) (found []Unit) {
	full := unit.Mangle(pattern)
	for _, u := range units {
		name := u.Name
		if name == full {
			return []Unit{u}
		}
		if pattern != full {
			name = strings.TrimSuffix(name, unit.Name(name).Suffix())
		}
		if ok, _ := path.Match(pattern, name); ok || name == pattern { // a malformed pattern matches nothing
			found = append(found, u)
		}
	}
	return found
}

// ApplicationUnits returns the units that belong to an application, without its templates.
func ApplicationUnits(units []Unit, application record.ApplicationName) (found []Unit) {
	for _, u := range units {
		if u.Application == application && !unit.Name(u.Name).IsTemplate() {
			found = append(found, u)
		}
	}
	return found
}
