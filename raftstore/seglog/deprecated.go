package seglog

// Options is an old name.
//
// Deprecated: Use [Config].
type Options = Config
