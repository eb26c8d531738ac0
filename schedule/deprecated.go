package schedule

import (
	"github.com/strakeproject/strake/schedule/constraint"
)

// Expr is an old name.
//
// Deprecated: Use [constraint.Expr].
type Expr = constraint.Expr

// ParseExpr is an old name.
//
// Deprecated: Use [constraint.Parse].
func ParseExpr(text string) (*constraint.Expr, error) { return constraint.Parse(text) }
