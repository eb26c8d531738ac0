// Package wire has the binary fields that records, log entries and messages between members share.
package wire

import "encoding/binary"

// AppendList appends a counted list of byte strings.
func AppendList(b []byte, list [][]byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, item := range list {
		b = binary.AppendUvarint(b, uint64(len(item)))
		b = append(b, item...)
	}
	return b
}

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

// Count reads the length of a list whose items have at least `size` bytes each. It rejects a
// length that cannot fit into the remaining bytes, so that a short message cannot cause a large
// allocation.
func (d *Decoder) Count(size int) int {
	n := d.Uvarint()
	if n > uint64(len(d.Rest)/size) {
		d.Fail()
		return 0
	}
	return int(n)
}

// List reads the output of AppendList. The items share the memory of Rest.
func (d *Decoder) List() [][]byte {
	list := make([][]byte, d.Count(1))
	for i := range list {
		list[i] = d.Bytes()
	}
	return list
}

// Done reports whether everything was read without a failure.
func (d *Decoder) Done() bool { return !d.Failed && len(d.Rest) == 0 }
