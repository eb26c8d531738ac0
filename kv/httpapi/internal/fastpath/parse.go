package fastpath

import (
	"bytes"
	"net/http"
	"net/url"
	"path"
	"strings"
)

const (
	prefix   = "/v2/keys"
	formType = "application/x-www-form-urlencoded"

	maxHead = 4 << 10  // largest head (request line and headers) on the fast path
	maxBody = 64 << 10 // largest body on the fast path
)

// requestHead is the head of a request for the fast path.
type requestHead struct {
	method string
	path   string // unescaped
	query  string // still escaped
	host   []byte // value of the Host header; part of the parsed input
	size   int    // bytes in the head
	body   int    // bytes in the body
}

// parseResult is the decision of parseHead.
type parseResult int

const (
	accepted   parseResult = iota // a request for the fast path
	incomplete                    // more input is needed to decide
	rejected                      // a request for net/http
)

// parseHead parses the head of a request. It accepts only the part of HTTP/1.1 that etcd
// clients use for keys, and that every server parses the same way:
//
//	METHOD SP /v2/keys... SP HTTP/1.1 CRLF     GET PUT POST DELETE; the path is clean
//	Host: NAME[:PORT] CRLF                     exactly once
//	Content-Length: N CRLF                     at most once; 0 without a form
//	Content-Type: application/x-www-form-urlencoded CRLF
//	                                           at most once, with no parameters
//	Connection: keep-alive CRLF                at most once
//	NAME: VALUE CRLF                           ignored, but not allowed if netHTTPHeader(NAME)
//	CRLF
//
// All bytes are printable ASCII, except tabs in values. parseHead rejects any other request
// at the first line that differs. It never reports an error: net/http decides whether a
// rejected request is valid.
func parseHead(b []byte) (requestHead, parseResult) {
	var h requestHead
	line, rest, result := cutLine(b)
	if result != accepted {
		return h, result
	}
	if !h.parseRequestLine(line) {
		return h, rejected
	}
	var seen headersSeen
	for {
		if line, rest, result = cutLine(rest); result != accepted {
			return h, result
		}
		if len(line) == 0 {
			break
		}
		if !h.parseHeader(line, &seen) {
			return h, rejected
		}
	}
	hasForm := seen.contentType && (h.method == http.MethodPut || h.method == http.MethodPost)
	if !seen.host || h.body > 0 && !hasForm {
		return h, rejected
	}
	h.size = len(b) - len(rest)
	return h, accepted
}

// cutLine returns the first line of b without its CRLF.
func cutLine(b []byte) (line, rest []byte, result parseResult) {
	i := bytes.IndexByte(b, '\n')
	switch {
	case i < 0:
		return nil, nil, incomplete
	case i == 0 || b[i-1] != '\r':
		return nil, nil, rejected
	}
	return b[:i-1], b[i+1:], accepted
}

func (h *requestHead) parseRequestLine(line []byte) bool {
	method, rest, ok := bytes.Cut(line, []byte(" "))
	if !ok {
		return false
	}
	switch string(method) {
	case http.MethodGet:
		h.method = http.MethodGet
	case http.MethodPut:
		h.method = http.MethodPut
	case http.MethodPost:
		h.method = http.MethodPost
	case http.MethodDelete:
		h.method = http.MethodDelete
	default:
		return false
	}
	target, ok := bytes.CutSuffix(rest, []byte(" HTTP/1.1"))
	if !ok {
		return false
	}
	for _, c := range target {
		if c <= ' ' || c >= 0x7f || c == '#' {
			return false
		}
	}
	p, query, _ := strings.Cut(string(target), "?")
	if strings.IndexByte(p, '%') >= 0 {
		var err error
		if p, err = url.PathUnescape(p); err != nil {
			return false
		}
	}
	h.path, h.query = p, query
	below, ok := strings.CutPrefix(p, prefix)
	return ok && (below == "" || below[0] == '/') && path.Clean(p) == strings.TrimSuffix(p, "/")
}

// headersSeen records which headers the request has had so far. Each of these headers may
// occur only once.
type headersSeen struct{ host, contentLength, contentType, connection bool }

// parseHeader parses a header. It returns false if the request is not for the fast path.
func (h *requestHead) parseHeader(line []byte, seen *headersSeen) bool {
	name, value, ok := bytes.Cut(line, []byte(":"))
	if !ok || len(name) == 0 {
		return false
	}
	for _, c := range name {
		if !isAlphanumeric(c) && c != '-' && c != '_' {
			return false
		}
	}
	for _, c := range value {
		if c < ' ' && c != '\t' || c >= 0x7f {
			return false
		}
	}
	value = bytes.Trim(value, " \t")
	switch {
	case equalFold(name, "host"):
		h.host = value
		return first(&seen.host) && isHost(value)
	case equalFold(name, "content-length"):
		return first(&seen.contentLength) && h.parseLength(value)
	case equalFold(name, "content-type"):
		return first(&seen.contentType) && string(value) == formType
	case equalFold(name, "connection"):
		return first(&seen.connection) && equalFold(value, "keep-alive")
	}
	return !netHTTPHeader(name)
}

// netHTTPHeader reports whether requests with this header must go to net/http. The fast path
// does not support these headers, and some of them change where a message ends.
func netHTTPHeader(name []byte) bool {
	for _, n := range [...]string{
		"authorization", "expect", "http2-settings", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade",
	} {
		if equalFold(name, n) {
			return true
		}
	}
	return false
}

// parseLength parses the value of Content-Length.
func (h *requestHead) parseLength(value []byte) bool {
	if len(value) == 0 || len(value) > len("65536") {
		return false
	}
	for _, c := range value {
		if c < '0' || c > '9' {
			return false
		}
		h.body = 10*h.body + int(c-'0')
	}
	return h.body <= maxBody
}

// first marks a header as seen and reports whether this is its first occurrence.
func first(seen *bool) bool {
	was := *seen
	*seen = true
	return !was
}

// equalFold compares without regard to case. s must be in lower case.
func equalFold(b []byte, s string) bool {
	if len(b) != len(s) {
		return false
	}
	for i := range b {
		if lower(b[i]) != s[i] {
			return false
		}
	}
	return true
}

func lower(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}

func isAlphanumeric(c byte) bool {
	return 'a' <= lower(c) && lower(c) <= 'z' || '0' <= c && c <= '9'
}

func isHost(b []byte) bool {
	for _, c := range b {
		if !isAlphanumeric(c) && c != '.' && c != ':' && c != '-' && c != '_' && c != '[' && c != ']' {
			return false
		}
	}
	return len(b) > 0
}
