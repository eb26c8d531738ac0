package network

// Kind is an old name.
//
// Deprecated: Use [Format].
type Kind = Format

// ErrKind is an old name.
//
// Deprecated: Use [ErrFormat].
var ErrKind = ErrFormat

// Kinds is an old name.
//
// Deprecated: Use [Formats].
func Kinds() []Format { return Formats() }
