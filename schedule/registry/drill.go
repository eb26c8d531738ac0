package registry

import (
	"net/netip"
	"strings"

	"github.com/strakeproject/strake/internal/code"
)

// Confinement keeps the units of a drill from opening connections to the outside.
type Confinement struct {
	// Allow has the networks that the units reach nevertheless.
	Allow []netip.Prefix `json:"allow,omitempty"`
}

// drillNotice takes the BackupHistory.Confinement of a drill.
func drillNotice(c *Confinement) Notice {
	reach := "its units reach nothing outside"
	switch {
	case c == nil:
		reach = "its units can act on the outside"
	case len(c.Allow) > 0:
		var networks []string
		for _, p := range c.Allow {
			networks = append(networks, p.String())
		}
		reach += " but " + strings.Join(networks, " and ")
	}
	return Notice{
		Code:   code.Drill,
		Text:   "this cluster is a restore drill: " + reach + "; it holds no floating address, orders no certificate, and sends no alert",
		Advice: "To end the drill, run on each of its machines: strake leave --force",
	}
}
