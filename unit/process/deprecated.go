package process

import "context"

// New is Open without a context.
//
// Deprecated: Use [Open].
func New(cfg Config) (*Runner, error) { return Open(context.Background(), cfg) }
