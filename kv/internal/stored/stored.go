// Package stored reads the records of the database, and the commands of the log.
package stored

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
)

// A Decoder reads values from the front of a byte slice. Errors are sticky: after one, all
// reads return zero values, so the caller checks d.Failed once at the end.
type Decoder struct {
	Rest   []byte
	All    string // the initial Rest; decoded strings share its memory. If empty, each string is copied
	Failed bool
}

func (d *Decoder) Fail() {
	d.Rest, d.Failed = nil, true
}

func (d *Decoder) Byte() byte {
	if len(d.Rest) == 0 {
		d.Fail()
		return 0
	}
	c := d.Rest[0]
	d.Rest = d.Rest[1:]
	return c
}

func (d *Decoder) Uvarint() uint64 {
	v, n := binary.Uvarint(d.Rest)
	if n <= 0 {
		d.Fail()
		return 0
	}
	d.Rest = d.Rest[n:]
	return v
}

func (d *Decoder) Varint() int64 {
	v, n := binary.Varint(d.Rest)
	if n <= 0 {
		d.Fail()
		return 0
	}
	d.Rest = d.Rest[n:]
	return v
}

func (d *Decoder) Int64() int64 {
	if len(d.Rest) < 8 {
		d.Fail()
		return 0
	}
	v := int64(binary.BigEndian.Uint64(d.Rest))
	d.Rest = d.Rest[8:]
	return v
}

// Bytes reads a length and that many bytes. The result shares the memory of Rest.
func (d *Decoder) Bytes() []byte {
	n := d.Uvarint()
	if n > uint64(len(d.Rest)) {
		d.Fail()
		return nil
	}
	b := d.Rest[:n:n]
	d.Rest = d.Rest[n:]
	return b
}

// Text is like Bytes, but returns a string.
func (d *Decoder) Text() string {
	b := d.Bytes()
	if end := len(d.All) - len(d.Rest); end >= len(b) {
		return d.All[end-len(b) : end]
	}
	return string(b)
}

// Done reports whether everything was read without a failure.
func (d *Decoder) Done() bool { return !d.Failed && len(d.Rest) == 0 }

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
