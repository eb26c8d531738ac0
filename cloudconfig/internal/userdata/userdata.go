// Package userdata tells the kinds of user-data apart, and unpacks its parts.
package userdata

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"mime/quotedprintable"
	"net/mail"
	"net/textproto"
	"regexp"
	"slices"
	"strings"
)

// Kind is a kind of user-data.
type Kind string

// The kinds of user-data.
const (
	KindEmpty       Kind = "empty"        // zero bytes
	KindScript      Kind = "script"       // begins with "#!"
	KindCloudConfig Kind = "cloud-config" // the first line is "#cloud-config"
	KindIgnition    Kind = "ignition"     // JSON with an Ignition version
	KindButane      Kind = "butane"       // YAML with the variant of a Butane config
	KindGzip        Kind = "gzip"
	KindBase64      Kind = "base64"    // base64 of another kind
	KindMultipart   Kind = "multipart" // a MIME message with several parts
	KindUnknown     Kind = "unknown"
)

// KindOf returns the kind of data, without unpacking it. A cloud-config must have the first line
// "#cloud-config". Only white space may follow on this line. A byte order mark and blank lines above it are ignored.
func KindOf(data []byte) Kind {
	data = TrimBOM(data)
	first, _, _ := bytes.Cut(bytes.TrimLeft(data, " \t\r\n"), []byte("\n"))
	switch {
	case len(data) == 0:
		return KindEmpty
	case bytes.HasPrefix(data, []byte("#!")):
		return KindScript
	case string(bytes.TrimRight(first, " \t\r")) == "#cloud-config":
		return KindCloudConfig
	case isIgnition(data):
		return KindIgnition
	case bytes.HasPrefix(data, []byte("\x1f\x8b")):
		return KindGzip
	case isMultipart(data):
		return KindMultipart
	case isBase64(data):
		return KindBase64
	case butaneVariant.Match(data):
		return KindButane
	}
	return KindUnknown
}

var butaneVariant = regexp.MustCompile(`(?m)^variant: +["']?(fcos|flatcar|openshift|rhcos|r4e|fiot)\b`)

// TrimBOM removes the byte order mark that some editors write at the start of UTF-8 text.
func TrimBOM(data []byte) []byte { return bytes.TrimLeft(data, "\ufeff") }

// isIgnition reports whether data is JSON with a version of Ignition. Version 1 of its
// specification has the member ignitionVersion, later ones have ignition.version.
func isIgnition(data []byte) bool {
	var v struct {
		Version1 *float64 `json:"ignitionVersion"`
		Ignition struct {
			Version *string `json:"version"`
		} `json:"ignition"`
	}
	if data = bytes.TrimLeft(data, " \t\r\n"); len(data) == 0 || data[0] != '{' {
		return false
	}
	return json.Unmarshal(data, &v) == nil && (v.Version1 != nil || v.Ignition.Version != nil)
}

// isMultipart reports whether data begins with the headers of a multipart MIME message.
func isMultipart(data []byte) bool {
	const maxHeaders = 4096
	head := data[:min(len(data), maxHeaders)]
	first, _, _ := bytes.Cut(head, []byte(":"))
	if !bytes.HasPrefix(head, []byte("From ")) && (len(first) == len(head) || bytes.ContainsAny(first, " \t\r\n#{")) {
		return false
	}
	for line := range bytes.Lines(head) {
		text := strings.ToLower(string(bytes.TrimSpace(line)))
		if text == "" {
			return false
		}
		if value, ok := strings.CutPrefix(text, "content-type:"); ok {
			return strings.HasPrefix(strings.TrimSpace(value), "multipart/")
		}
	}
	return false
}

// isBase64 reports whether data begins with the base64 encoding of user-data. It decodes
// only the first bytes.
func isBase64(data []byte) bool {
	const headSize = 64
	head := make([]byte, 0, headSize)
	for _, c := range data {
		if len(head) == headSize {
			break
		}
		if !strings.ContainsRune(" \t\r\n", rune(c)) {
			head = append(head, c)
		}
	}
	if len(head)%4 != 0 {
		return false
	}
	raw, err := base64.StdEncoding.DecodeString(string(head))
	if err != nil {
		return false
	}
	prefixes := []string{"\x1f\x8b", "#cloud-config", "#!", "{", "Content-Type:", "MIME-Version:"}
	return slices.ContainsFunc(prefixes, func(p string) bool { return bytes.HasPrefix(TrimBOM(raw), []byte(p)) })
}

// Part is one text in the user-data, without compression and encoding.
type Part struct {
	Name string // the file name in a multipart message, often empty
	Kind Kind
	Text string
	// Line is the line of the user-data on which the part begins, counted from 1. It is 0
	// if the part was compressed or encoded.
	Line int

	Number int // in a multipart message, counted from 1; 0 without such a message
}

// errorf returns an error about the whole part.
func (p Part) errorf(format string, args ...any) error {
	return &PartError{Part: p, Reason: fmt.Sprintf(format, args...)}
}

// String returns the number and name of the part.
func (p Part) String() string {
	if p.Name != "" {
		return fmt.Sprintf("part %d (%s)", p.Number, p.Name)
	}
	return fmt.Sprintf("part %d", p.Number)
}

// PartError is the error of Unpack.
type PartError struct {
	Part   Part
	Reason string
}

func (e *PartError) Error() string { return e.Reason }

// Unpack decodes gzip, base64 and MIME multipart messages, which can be nested. It returns the
// parts in their order. Data without a multipart message has one part. Unpack does not validate
// the parts. It returns an error if the decompressed data is larger than 64 MiB.
func Unpack(data []byte) ([]Part, error) {
	u := unpacker{left: MaxDecoded}
	if err := u.unpack(data, Part{Line: 1}, 0); err != nil {
		return nil, err
	}
	return u.parts, nil
}

// MaxDecoded limits the decompressed size of user-data, and of all files together.
const MaxDecoded = 64 << 20

// These limits protect the machine from malicious user-data.
const (
	maxNesting = 8
	maxParts   = 1000
)

type unpacker struct {
	parts  []Part
	left   int64 // number of bytes that can still be decompressed
	number int   // of the last part in a multipart message
}

// unpack recursively decodes data, the content of the parent part, and appends the parts that it
// finds to u.parts.
func (u *unpacker) unpack(data []byte, parent Part, depth int) error {
	if depth > maxNesting {
		return parent.errorf("wrapped more than %d times", maxNesting)
	}
	part := parent
	data = TrimBOM(data)
	kind := KindOf(data)
	switch kind {
	case KindGzip:
		raw, err := Gunzip(data, u.left)
		if err != nil {
			return parent.errorf("unable to decompress: %v", err)
		}
		u.left -= int64(len(raw))
		part.Line = 0
		return u.unpack(raw, part, depth+1)
	case KindBase64:
		raw, err := base64.StdEncoding.DecodeString(StripBlanks(string(data)))
		if err != nil {
			return parent.errorf("unable to decode base64: %v", err)
		}
		part.Line = 0
		return u.unpack(raw, part, depth+1)
	case KindMultipart:
		return u.multipart(data, parent, depth)
	}
	if len(u.parts) == maxParts {
		return parent.errorf("more than %d parts", maxParts)
	}
	part.Kind, part.Text = kind, string(data)
	u.parts = append(u.parts, part)
	return nil
}

// multipart appends the parts of a MIME message.
func (u *unpacker) multipart(data []byte, parent Part, depth int) error {
	body := data
	if bytes.HasPrefix(body, []byte("From ")) { // the first line of a message in a mailbox file
		_, body, _ = bytes.Cut(body, []byte("\n"))
	}
	message, err := mail.ReadMessage(bytes.NewReader(body))
	if err != nil {
		return parent.errorf("headers of the multipart message: %v", err)
	}
	_, params, err := mime.ParseMediaType(message.Header.Get("Content-Type"))
	if err != nil || params["boundary"] == "" {
		return parent.errorf("the multipart message names no boundary")
	}
	r := multipart.NewReader(message.Body, params["boundary"])
	searched := 0 // data before this offset belongs to earlier parts
	for {
		p, err := r.NextRawPart()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return parent.errorf("after %d parts of the multipart message: %v", u.number, err)
		}
		raw, err := io.ReadAll(p)
		if err != nil {
			return parent.errorf("part %d of the multipart message is cut: %v", u.number+1, err)
		}
		part := Part{Name: p.FileName()}
		if !strings.HasPrefix(strings.ToLower(p.Header.Get("Content-Type")), "multipart/") {
			u.number++
			part.Number = u.number
		}
		if at := bytes.Index(data[searched:], raw); at >= 0 {
			searched += at
			if parent.Line > 0 {
				part.Line = parent.Line + bytes.Count(data[:searched], []byte("\n"))
			}
			searched += len(raw)
		}
		if err := u.part(p.Header, raw, part, depth); err != nil {
			return err
		}
	}
}

// part appends one part of a MIME message, or the parts of a message inside it.
func (u *unpacker) part(header textproto.MIMEHeader, raw []byte, part Part, depth int) error {
	decoded, err := decodeTransfer(header.Get("Content-Transfer-Encoding"), raw)
	if err != nil {
		return part.errorf("%v", err)
	}
	if !bytes.Equal(decoded, raw) {
		part.Line = 0
	}
	contentType := strings.ToLower(header.Get("Content-Type"))
	switch {
	case strings.HasPrefix(contentType, "multipart/"):
		// The part is itself a multipart message. Prepend its Content-Type header, which contains
		// the boundary that u.multipart needs.
		head := "Content-Type: " + header.Get("Content-Type") + "\r\n\r\n"
		if part.Line > 0 {
			part.Line -= 2
		}
		if depth++; depth > maxNesting {
			return part.errorf("wrapped more than %d times", maxNesting)
		}
		return u.multipart(append([]byte(head), decoded...), part, depth)
	case strings.HasPrefix(contentType, "text/cloud-config") && KindOf(decoded) == KindUnknown:
		// A part with this type may omit the first line "#cloud-config".
		decoded = append([]byte("#cloud-config\n"), TrimBOM(decoded)...)
		part.Line = max(part.Line-1, 0)
	}
	return u.unpack(decoded, part, depth+1)
}

// decodeTransfer decodes a part with the given Content-Transfer-Encoding.
func decodeTransfer(encoding string, raw []byte) ([]byte, error) {
	switch strings.ToLower(strings.TrimSpace(encoding)) {
	case "base64":
		decoded, err := base64.StdEncoding.DecodeString(StripBlanks(string(raw)))
		if err != nil {
			return nil, errors.New("unable to decode base64: " + err.Error())
		}
		return decoded, nil
	case "quoted-printable":
		decoded, err := io.ReadAll(quotedprintable.NewReader(bytes.NewReader(raw)))
		if err != nil {
			return nil, errors.New("unable to decode quoted-printable text: " + err.Error())
		}
		return decoded, nil
	}
	return raw, nil
}

// StripBlanks removes white space from base64 text.
func StripBlanks(s string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune(" \t\r\n", r) {
			return -1
		}
		return r
	}, s)
}

// ErrTooLarge means that the decompressed data exceeds MaxDecoded.
var ErrTooLarge = fmt.Errorf("contents of all files together exceed %d MiB", MaxDecoded>>20)

// Gunzip decompresses data. It first decompresses without storing the result, to check the
// size. So a gzip bomb does not exhaust the memory of a small machine.
func Gunzip(data []byte, most int64) ([]byte, error) {
	size, err := decompress(io.Discard, data, max(most, 0)+1)
	if err != nil {
		return nil, err
	}
	if size > most {
		return nil, ErrTooLarge
	}
	out := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead))
	_, err = decompress(out, data, size)
	return out.Bytes(), err
}

// decompress writes at most limit decompressed bytes to a writer. It returns their number.
func decompress(to io.Writer, data []byte, limit int64) (int64, error) {
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err != nil {
		return 0, err
	}
	return io.Copy(to, io.LimitReader(r, limit))
}
