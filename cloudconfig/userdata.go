package cloudconfig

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
	"net/netip"
	"net/textproto"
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
	KindGzip        Kind = "gzip"
	KindBase64      Kind = "base64"    // base64 of another kind
	KindMultipart   Kind = "multipart" // a MIME message with several parts
	KindUnknown     Kind = "unknown"
)

// KindOf returns the kind of data, without unpacking it. A cloud-config must have the first line
// "#cloud-config". Only white space may follow on this line. A byte order mark is ignored.
func KindOf(data []byte) Kind {
	data = trimBOM(data)
	first, _, _ := bytes.Cut(data, []byte("\n"))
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
	}
	return KindUnknown
}

// trimBOM removes the byte order mark that some editors write at the start of UTF-8 text.
func trimBOM(data []byte) []byte { return bytes.TrimLeft(data, "\ufeff") }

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
	return slices.ContainsFunc(prefixes, func(p string) bool { return bytes.HasPrefix(trimBOM(raw), []byte(p)) })
}

// UserData is the content of a machine's user-data.
type UserData struct {
	// Config is merged from all cloud-configs in the user-data, in their order; see
	// [Merge]. It is never nil.
	Config *Config
	// Scripts are the scripts in the user-data. Each begins with "#!". They run in this order,
	// after all steps of the Config. If the first line of a script ends with CRLF or CR, Read converts
	// the script to LF.
	Scripts []string
	// Unknown has a warning for each variable with an unknown address, such as $private_ipv4.
	// Read removes these variables from the text.
	Unknown Report
}

// Read unpacks user-data, substitutes the addresses in each part and parses the part. The
// UserData is never nil and contains all valid values. The error joins an [*Error] for each
// invalid value and each invalid part, as in [Parse].
func Read(data []byte, a Addresses) (*UserData, error) {
	u := &UserData{Config: &Config{}}
	parts, err := Unpack(data)
	if err != nil {
		return u, err
	}
	var configs []*Config
	var errs []error
	for _, p := range parts {
		text, unknown := substitute(p.Text, a)
		for _, entry := range unknown {
			u.Unknown = append(u.Unknown, p.locateEntry(entry))
		}
		switch KindOf([]byte(text)) {
		case KindEmpty:
		case KindScript:
			// Only the first line decides, because a script with LF may contain binary data.
			if first, _, _ := strings.Cut(text, "\n"); strings.Contains(first, "\r") {
				text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
			}
			u.Scripts = append(u.Scripts, text)
		default:
			d := decode([]byte(text))
			for _, e := range d.rejected {
				errs = append(errs, p.locate(e))
			}
			configs = append(configs, &d.config)
		}
	}
	u.Config = Merge(configs...)
	return u, errors.Join(errs...)
}

// Part is one text in the user-data, without compression and encoding.
type Part struct {
	Name string // the file name in a multipart message, often empty
	Kind Kind
	Text string
	// Line is the line of the user-data on which the part begins, counted from 1. It is 0
	// if the part was compressed or encoded.
	Line int

	number int // in a multipart message, counted from 1; 0 without such a message
}

// locate converts the line of an error in the part to a line of the user-data. If the part was
// compressed or encoded, it adds the name of the part to the error instead.
func (p Part) locate(e *Error) *Error {
	if p.number == 0 {
		return e
	}
	located := *e
	if p.Line > 0 {
		located.Line += p.Line - 1
	} else {
		located.Reason = p.String() + ": " + e.Reason
		if e.Key != "" {
			located.Reason, located.Key = p.String()+": "+e.Key+": "+e.Reason, ""
		}
	}
	return &located
}

// locateEntry does the same as locate, for an entry of a report.
func (p Part) locateEntry(e Entry) Entry {
	switch {
	case p.number == 0:
	case p.Line > 0:
		e.Line += p.Line - 1
	default:
		e.Message = p.String() + ": " + e.Message
	}
	return e
}

// errorf returns an Error about the whole part.
func (p Part) errorf(format string, args ...any) error {
	return p.locate(&Error{Line: 1, Reason: fmt.Sprintf(format, args...)})
}

// String returns the number and name of the part.
func (p Part) String() string {
	if p.Name != "" {
		return fmt.Sprintf("part %d (%s)", p.number, p.Name)
	}
	return fmt.Sprintf("part %d", p.number)
}

// Unpack decodes gzip, base64 and MIME multipart messages, which can be nested. It returns the
// parts in their order. Data without a multipart message has one part. Unpack does not validate
// the parts. It returns an error if the decompressed data is larger than 64 MiB.
func Unpack(data []byte) ([]Part, error) {
	u := unpacker{left: maxDecoded}
	if err := u.unpack(data, Part{Line: 1}, 0); err != nil {
		return nil, err
	}
	return u.parts, nil
}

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
	data = trimBOM(data)
	kind := KindOf(data)
	switch kind {
	case KindGzip:
		raw, err := gunzip(data, u.left)
		if err != nil {
			return parent.errorf("unable to decompress: %v", err)
		}
		u.left -= int64(len(raw))
		part.Line = 0
		return u.unpack(raw, part, depth+1)
	case KindBase64:
		raw, err := base64.StdEncoding.DecodeString(stripBlanks(string(data)))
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
			part.number = u.number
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
		decoded = append([]byte("#cloud-config\n"), trimBOM(decoded)...)
		part.Line = max(part.Line-1, 0)
	}
	return u.unpack(decoded, part, depth+1)
}

// decodeTransfer decodes a part with the given Content-Transfer-Encoding.
func decodeTransfer(encoding string, raw []byte) ([]byte, error) {
	switch strings.ToLower(strings.TrimSpace(encoding)) {
	case "base64":
		decoded, err := base64.StdEncoding.DecodeString(stripBlanks(string(raw)))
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

// Addresses are the IP addresses of a machine. The zero Addr means unknown.
type Addresses struct {
	PublicIPv4, PrivateIPv4, PublicIPv6, PrivateIPv6 netip.Addr
}

// ReadAddresses reads the environment variables COREOS_PUBLIC_IPV4, COREOS_PRIVATE_IPV4,
// COREOS_PUBLIC_IPV6 and COREOS_PRIVATE_IPV6 with a function such as os.Getenv. It ignores
// invalid addresses.
func ReadAddresses(lookup func(name string) string) Addresses {
	var a Addresses
	for _, v := range a.variables() {
		*v.addr, _ = netip.ParseAddr(strings.TrimSpace(lookup(v.name)))
	}
	return a
}

// Or returns a copy of a, in which unknown addresses are replaced with the addresses in b.
func (a Addresses) Or(b Addresses) Addresses {
	others := b.variables()
	for i, v := range a.variables() {
		if !v.addr.IsValid() {
			*v.addr = *others[i].addr
		}
	}
	return a
}

// Environment returns the known addresses as variables for /etc/environment, sorted by name.
func (a Addresses) Environment() Environment {
	var env Environment
	for _, v := range a.variables() {
		if v.addr.IsValid() {
			env = append(env, Variable{Name: v.name, Value: v.addr.String()})
		}
	}
	return env
}

// addressVariable is one address with its names in user-data and in /etc/environment.
type addressVariable struct {
	token, name string
	addr        *netip.Addr
}

// variables returns all addresses, sorted by variable name.
func (a *Addresses) variables() []addressVariable {
	return []addressVariable{
		{"$private_ipv4", "COREOS_PRIVATE_IPV4", &a.PrivateIPv4},
		{"$private_ipv6", "COREOS_PRIVATE_IPV6", &a.PrivateIPv6},
		{"$public_ipv4", "COREOS_PUBLIC_IPV4", &a.PublicIPv4},
		{"$public_ipv6", "COREOS_PUBLIC_IPV6", &a.PublicIPv6},
	}
}

// substitute replaces $private_ipv4, $public_ipv4, $private_ipv6 and $public_ipv6 in a text with
// addresses. It also does so in comments, keys and scripts. A backslash before a variable
// prevents the substitution; the backslash is removed. If an address is unknown, substitute
// removes the variable and adds a warning to the report.
func substitute(text string, a Addresses) (string, Report) {
	var (
		out    strings.Builder
		report Report
		line   = 1
	)
	for {
		at := strings.IndexByte(text, '$')
		if at < 0 {
			out.WriteString(text)
			return out.String(), report
		}
		v := findAddress(text[at:], &a)
		before := text[:at]
		line += strings.Count(before, "\n")
		switch {
		case v == nil:
			out.WriteString(before + "$")
			text = text[at+1:]
			continue
		case strings.HasSuffix(before, `\`):
			out.WriteString(before[:at-1] + v.token)
		case v.addr.IsValid():
			out.WriteString(before + v.addr.String())
		default:
			out.WriteString(before)
			report = append(report, Entry{
				Severity: SeverityWarning, Line: line,
				Message: fmt.Sprintf("the address %s is unknown and replaced with nothing", v.token),
			})
		}
		text = text[at+len(v.token):]
	}
}

// findAddress returns the variable at the start of text, or nil.
func findAddress(text string, a *Addresses) *addressVariable {
	for _, v := range a.variables() {
		if strings.HasPrefix(text, v.token) {
			return &v
		}
	}
	return nil
}

// stripBlanks removes white space from base64 text.
func stripBlanks(s string) string {
	return strings.Map(func(r rune) rune {
		if strings.ContainsRune(" \t\r\n", r) {
			return -1
		}
		return r
	}, s)
}

var errTooLarge = fmt.Errorf("contents of all files together exceed %d MiB", maxDecoded>>20)

// gunzip decompresses data. It first decompresses without storing the result, to check the
// size. So a gzip bomb does not exhaust the memory of a small machine.
func gunzip(data []byte, most int64) ([]byte, error) {
	size, err := decompress(io.Discard, data, max(most, 0)+1)
	if err != nil {
		return nil, err
	}
	if size > most {
		return nil, errTooLarge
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

// kindError returns the error for data that is not a cloud-config.
func kindError(data []byte, kind Kind) *Error {
	switch kind {
	case KindEmpty:
		return &Error{Line: 1, Reason: "the text is empty"}
	case KindScript:
		return &Error{Line: 1, Reason: "the text is a script, not a cloud-config"}
	case KindIgnition:
		return &Error{Line: 1, Reason: "Ignition configs are not supported; write a cloud-config"}
	}
	if hasCarriageReturns(data) {
		return &Error{Line: 1, Reason: wrongLineEnds}
	}
	first, _, _ := bytes.Cut(data, []byte("\n"))
	const most = 40
	if len(first) > most {
		first = first[:most]
	}
	return &Error{Line: 1, Reason: fmt.Sprintf("first line is %q, %s", first, unknownKind)}
}

// hasCarriageReturns reports whether a text of an unknown kind is a cloud-config whose first line ends with CR alone.
func hasCarriageReturns(data []byte) bool {
	first, _, _ := bytes.Cut(data, []byte("\r"))
	return KindOf(first) == KindCloudConfig
}

const wrongLineEnds = `the lines end with CR alone; convert them to LF, as with: tr '\r' '\n'`

// unknownKind is the message for user-data of an unknown kind.
const unknownKind = `must be "#cloud-config" or begin with "#!"`
