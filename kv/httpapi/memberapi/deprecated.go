// Package memberapi adapts a member to kv/httpapi.
//
// Deprecated: Pass the [member.Member] as the Store of [httpapi.Config].
package memberapi

import (
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/internal/stats"
	"github.com/strakeproject/strake/kv/member"
)

// View has the methods of [httpapi.Changer], and [member.Member.Activity].
//
// Deprecated: Use [member.Member].
type View struct{ cluster }

type cluster interface {
	httpapi.Changer
	Activity() stats.Member
}

// Of returns the view of a member.
//
// Deprecated: Use m itself.
func Of(m *member.Member) View { return View{m} }
