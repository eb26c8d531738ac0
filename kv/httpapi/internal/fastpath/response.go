package fastpath

import (
	"net/http"
	"strconv"
	"time"
)

// Request is a plain request for a key.
type Request struct {
	Method string
	Path   string // unescaped and clean; starts with /v2/keys
	Query  string // still escaped
	Form   string // the body, still escaped
}

// Header is the part of a response header that differs between responses. All responses
// are JSON.
type Header struct {
	Status      int
	Index       uint64 // X-Etcd-Index
	OldestIndex string // X-Etcd-Oldest-Index; omitted if empty

	HasRaft             bool // whether to send X-Raft-Index and X-Raft-Term
	RaftIndex, RaftTerm uint64
}

// ResponseWriter writes the response to a request for a key. The handler calls either
// Respond, or Begin and then Write and Flush any number of times.
type ResponseWriter interface {
	// Respond writes a complete response with its length.
	Respond(h *Header, body []byte)
	// Begin starts a response of unknown length.
	Begin(h *Header) error
	// Write adds a chunk to the body. It may stay in a buffer until Flush is called or the
	// handler returns.
	Write(chunk []byte) error
	Flush() error
	// SetTimeout limits the time that the client takes to read the following data.
	SetTimeout(d time.Duration)
	// Idle must be called before the handler waits for an event. It disables timeouts until
	// the next SetTimeout, and frees memory. From then on the request's context ends when
	// the client disconnects.
	Idle()
	// Abort closes the connection before the end of the response, so that the client sees
	// that the response is incomplete. With net/http it panics with http.ErrAbortHandler.
	Abort()
}

// NewResponseWriter returns a ResponseWriter on top of net/http. The caller must set the
// header X-Etcd-Cluster-Id itself.
func NewResponseWriter(w http.ResponseWriter) ResponseWriter {
	return &netHTTPWriter{w, http.NewResponseController(w)}
}

type netHTTPWriter struct {
	w    http.ResponseWriter
	conn *http.ResponseController
}

func (w *netHTTPWriter) Respond(h *Header, body []byte) {
	w.setHeader(h)
	// net/http computes the length only of bodies that fit into its buffer.
	w.w.Header()["Content-Length"] = []string{strconv.Itoa(len(body))}
	w.w.WriteHeader(h.Status)
	_, _ = w.w.Write(body) // fails if the client has disconnected
}

func (w *netHTTPWriter) Begin(h *Header) error {
	w.setHeader(h)
	w.w.WriteHeader(h.Status)
	return nil
}

func (w *netHTTPWriter) Write(chunk []byte) error {
	_, err := w.w.Write(chunk)
	return err
}

func (w *netHTTPWriter) Flush() error { return w.conn.Flush() }

// SetTimeout implements ResponseWriter. It does nothing if the server does not support deadlines.
func (w *netHTTPWriter) SetTimeout(d time.Duration) {
	_ = w.conn.SetReadDeadline(time.Time{})
	_ = w.conn.SetWriteDeadline(time.Now().Add(d))
}

func (w *netHTTPWriter) Idle() {
	_ = w.conn.SetReadDeadline(time.Time{})
	_ = w.conn.SetWriteDeadline(time.Time{})
}

func (w *netHTTPWriter) Abort() { panic(http.ErrAbortHandler) }

// jsonType is shared by all responses, so it must not be modified.
var jsonType = []string{"application/json"}

func (w *netHTTPWriter) setHeader(h *Header) {
	header := w.w.Header()
	number := func(n uint64) []string { return []string{strconv.FormatUint(n, 10)} }
	header["Content-Type"] = jsonType
	header["X-Etcd-Index"] = number(h.Index)
	if h.OldestIndex != "" {
		header["X-Etcd-Oldest-Index"] = []string{h.OldestIndex}
	}
	if h.HasRaft {
		header["X-Raft-Index"], header["X-Raft-Term"] = number(h.RaftIndex), number(h.RaftTerm)
	}
}
