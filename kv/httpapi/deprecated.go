package httpapi

import (
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/stats"
)

// Member is an old name.
//
// Deprecated: Use [kv.Member].
type Member = kv.Member

// ErrMemberExists is an old name.
//
// Deprecated: Use [kv.ErrMemberExists].
var ErrMemberExists = kv.ErrMemberExists

// ErrMemberNotFound is an old name.
//
// Deprecated: Use [kv.ErrMemberNotFound].
var ErrMemberNotFound = kv.ErrMemberNotFound

// ErrMemberRemoved is an old name.
//
// Deprecated: Use [kv.ErrMemberRemoved].
var ErrMemberRemoved = kv.ErrMemberRemoved

// Traffic is the number and rate of messages.
//
// Deprecated: Use the result of Member.Activity in kv/member.
type Traffic = stats.Traffic

// Latency is the distribution of a duration.
//
// Deprecated: Use the result of Member.Activity in kv/member.
type Latency = stats.Latency
