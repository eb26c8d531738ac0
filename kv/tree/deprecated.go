package tree

import (
	"context"

	"github.com/strakeproject/strake/kv"
)

// Member is an old name.
//
// Deprecated: Use [kv.Member].
type Member = kv.Member

// Do proposes a command and returns its event.
//
// Deprecated: Use [Proposer.Do].
func (w *Writer) Do(ctx context.Context, c Command) (kv.Event, error) { return w.propose.Do(ctx, c) }

// DecodeCommand is the inverse of [Command.Encode].
//
// Deprecated: Pass the encoded command to [Tree.Apply].
func DecodeCommand(b []byte) (Command, error) { return decodeCommand(b) }

// Result is the outcome of a Command.
//
// Deprecated: Use [Proposer.Do], which encodes the command and decodes its result.
type Result struct {
	Event kv.Event  // set if a write succeeded
	Err   *kv.Error // set if the command was refused
}

// DecodeResult decodes the result that [Tree.Apply] returned for this command.
//
// Deprecated: Use [Proposer.Do], which encodes the command and decodes its result.
func (c *Command) DecodeResult(b []byte) (Result, error) {
	r, err := c.decodeResult(b)
	return Result(r), err
}
