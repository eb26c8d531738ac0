package systemd

import "context"

// Options is an old name.
//
// Deprecated: Use [Config].
type Options = Config

// Dial is an old name.
//
// Deprecated: Use [Open].
func Dial(ctx context.Context, cfg Config) (*Manager, error) { return Open(ctx, cfg) }
