// Package stored reads the records of the database, and the commands of the log.
package stored

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/internal/raft/wire"
)

// A Decoder reads the fields of a record or a command.
type Decoder = wire.Decoder

// Get returns a copy of the value of a key, or nil if the key does not exist.
func Get(r pebble.Reader, key []byte) ([]byte, error) {
	v, closer, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %q: %w", key, err)
	}
	v = append([]byte{}, v...)
	return v, closer.Close()
}

// Scan calls fn for each key in the range until fn returns false. The key and value
// are valid only during the call.
func Scan(r pebble.Reader, lower, upper []byte, fn func(k, v []byte) (bool, error)) error {
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	for ok := it.First(); ok; ok = it.Next() {
		more, err := fn(it.Key(), it.Value())
		if err != nil || !more {
			return errors.Join(err, it.Close())
		}
	}
	return it.Close()
}

// IsDamage reports whether Pebble has failed because of a wrong checksum or a missing file.
func IsDamage(err error) bool {
	if err == nil {
		return false
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok { // Pebble does not look into these
		return slices.ContainsFunc(joined.Unwrap(), IsDamage)
	}
	return pebble.IsCorruptionError(err) || IsDamage(errors.Unwrap(err))
}
