package client

import (
	"github.com/strakeproject/strake/kv"
)

// Member is an old name.
//
// Deprecated: Use [kv.Member].
type Member = kv.Member
