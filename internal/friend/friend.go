// Package friend lets a public type offer methods to our own packages only.
//
// The methods belong to a private type, by custom named plumbing. The public type embeds a [Door] to that type,
// under a private alias. The door has no exported name, so go doc shows nothing, and only [Of] and [Find] open it.
//
// Use a door for a few methods of a type that is otherwise public. Move a package that is mostly plumbing below
// internal.
package friend

// A Door holds the plumbing of a public type. The zero Door holds the zero T.
type Door[T any] struct{ plumbing T }

// NewDoor returns a Door to some plumbing.
func NewDoor[T any](plumbing T) Door[T] { return Door[T]{plumbing} }

func (d Door[T]) open() T { return d.plumbing }

func (d Door[T]) openAny() any { return d.plumbing }

// Of returns the plumbing of a value that embeds a Door. It does not allocate.
func Of[T any, V interface{ open() T }](v V) T { return v.open() }

// Find is like a type assertion on the plumbing of v. It is for callers that do not know the type of v.
func Find[I any](v any) (plumbing I, ok bool) {
	if door, hasDoor := v.(interface{ openAny() any }); hasDoor {
		plumbing, ok = door.openAny().(I)
	}
	return plumbing, ok
}
