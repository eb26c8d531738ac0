package httppeer

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/strakeproject/strake/internal/raft/wire"
	"github.com/strakeproject/strake/raftstore"
)

// Everything except echoes is sent in frames. An empty frame is a ping or a keepalive.
//
//	4 BE  length of the payload
//	4 BE  CRC-32C of the payload
//	      payload
const (
	frameHeader = 8
	// maxFrame is the largest payload that is accepted: the largest command in one log
	// entry, plus some room for encoding.
	maxFrame = 64 << 20
	// maxPrealloc limits the memory that a reader allocates before a payload arrives, so that a
	// forged length in a header cannot exhaust the memory.
	maxPrealloc = 4 << 20
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// writeFrame writes a frame. Errors are returned by the next w.Flush.
func writeFrame(w *bufio.Writer, payload []byte) {
	var head [frameHeader]byte
	binary.BigEndian.PutUint32(head[:], uint32(len(payload)))
	binary.BigEndian.PutUint32(head[4:], crc32.Checksum(payload, castagnoli))
	_, _ = w.Write(head[:])
	_, _ = w.Write(payload)
}

// fillHeader writes the length and checksum of the payload, frame[frameHeader:], into the start
// of frame.
func fillHeader(frame []byte) []byte {
	payload := frame[frameHeader:]
	binary.BigEndian.PutUint32(frame, uint32(len(payload)))
	binary.BigEndian.PutUint32(frame[4:], crc32.Checksum(payload, castagnoli))
	return frame
}

// readFrame returns the payload of the next frame. It returns io.EOF at the end of the
// connection and io.ErrUnexpectedEOF in the middle of a frame.
func readFrame(r io.Reader) ([]byte, error) { return readFrameInto(r, nil) }

// readFrameInto is like readFrame but uses the memory of buf if it is large enough.
func readFrameInto(r io.Reader, buf []byte) ([]byte, error) {
	var head [frameHeader]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(head[:])
	if size > maxFrame {
		return nil, fmt.Errorf("frame of %d bytes exceeds %d", size, maxFrame)
	}
	payload, err := readPayload(r, int(size), buf)
	if err != nil {
		return nil, err
	}
	if crc32.Checksum(payload, castagnoli) != binary.BigEndian.Uint32(head[4:]) {
		return nil, errors.New("frame fails its checksum")
	}
	return payload, nil
}

func readPayload(r io.Reader, size int, buf []byte) ([]byte, error) {
	if size > maxPrealloc {
		var b bytes.Buffer
		n, err := io.CopyN(&b, r, int64(size))
		if err == io.EOF && n < int64(size) {
			err = io.ErrUnexpectedEOF
		}
		return b.Bytes(), err
	}
	if size > cap(buf) {
		buf = make([]byte, size)
	}
	payload := buf[:size]
	_, err := io.ReadFull(r, payload)
	if err == io.EOF && size > 0 {
		err = io.ErrUnexpectedEOF
	}
	return payload, err
}

// statusErrors maps the status byte of an outcome to its error.
var statusErrors = []error{
	nil,
	raftstore.ErrOutcomeUnknown,
	raftstore.ErrDropped,
	raftstore.ErrOverloaded,
	raftstore.ErrTooLarge,
}

func appendOutcomes(b []byte, outs []raftstore.Outcome) []byte {
	b = binary.AppendUvarint(b, uint64(len(outs)))
	for _, o := range outs {
		b = append(b, statusOf(o.Err))
		b = binary.AppendUvarint(b, o.Index)
		b = binary.AppendUvarint(b, uint64(len(o.Result)))
		b = append(b, o.Result...)
	}
	return b
}

func statusOf(err error) byte {
	if err == nil {
		return 0
	}
	for i, e := range statusErrors[1:] {
		if errors.Is(err, e) {
			return byte(i + 1)
		}
	}
	return 1 // ErrOutcomeUnknown is the safe answer for all other errors
}

var errMalformed = errors.New("httppeer: malformed message")

// decodeOutcomes decodes the rest of the message as outcomes.
func decodeOutcomes(d *wire.Decoder) ([]raftstore.Outcome, error) {
	outs := make([]raftstore.Outcome, d.Count(3))
	for i := range outs {
		status := d.Byte()
		if int(status) >= len(statusErrors) {
			return nil, errMalformed
		}
		outs[i] = raftstore.Outcome{Err: statusErrors[status], Index: d.Uvarint(), Result: d.Bytes()}
	}
	return outs, checkEnd(d)
}

func appendCommands(b []byte, cmds [][]byte) []byte {
	size := binary.MaxVarintLen64
	for _, c := range cmds {
		size += binary.MaxVarintLen64 + len(c)
	}
	return wire.AppendList(slices.Grow(b, size), cmds)
}

// decodeCommands decodes the rest of the message as commands.
func decodeCommands(d *wire.Decoder) ([][]byte, error) {
	cmds := d.List()
	return cmds, checkEnd(d)
}

// checkEnd fails if a field was malformed, or if the message has more bytes.
func checkEnd(d *wire.Decoder) error {
	if !d.Done() {
		return errMalformed
	}
	return nil
}
