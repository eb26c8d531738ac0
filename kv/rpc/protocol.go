package rpc

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

const (
	// firstRequestTime is how long a connection may be without a request. Only clients of gRPC connect ahead.
	firstRequestTime = 10 * time.Second
	// firstRequestBytes limits what a client may send before its protocol is known.
	firstRequestBytes = 1 << 20
	frameHeaderBytes  = 9
)

// findProtocol reads a connection with HTTP/2 up to its first request, and reports whether that is a call of
// gRPC. The new connection repeats what was read.
//
// A client of gRPC sends no request before it has the settings of the server. So it first gets the one setting
// that a server cannot add later. The real server must not see the acknowledgement.
func findProtocol(c net.Conn) (_ *replayed, isGRPC bool, err error) {
	r := &replayed{Conn: c}
	frames := http2.NewFramer(c, io.TeeReader(io.LimitReader(c, firstRequestBytes), &r.unread))
	frames.SetMaxReadFrameSize(16 << 10) // the default of HTTP/2
	frames.ReadMetaHeaders, frames.MaxHeaderListSize = hpack.NewDecoder(4096, nil), firstRequestBytes
	if err = c.SetDeadline(time.Now().Add(firstRequestTime)); err == nil {
		_, err = io.CopyN(&r.unread, c, int64(len(http2.ClientPreface))) // the real server checks it
	}
	if err == nil {
		err = frames.WriteSettings(http2.Setting{ID: http2.SettingNoRFC7540Priorities, Val: 1})
	}
	if err != nil {
		return nil, false, err
	}
	for acknowledged, known := false, false; !acknowledged || !known; {
		frame, err := frames.ReadFrame()
		if errors.Is(err, os.ErrDeadlineExceeded) && acknowledged {
			return r, true, c.SetDeadline(time.Time{})
		}
		switch f := frame.(type) {
		case *http2.SettingsFrame:
			if f.IsAck() {
				acknowledged = true
				r.unread.Truncate(r.unread.Len() - frameHeaderBytes)
			}
		case *http2.PingFrame: // the client waits for an answer
			isGRPC, known = isGRPC || !known, true
		case *http2.MetaHeadersFrame:
			if err == nil && !known {
				isGRPC, known = slices.ContainsFunc(f.Fields, isTypeOfGRPC), true
			}
		}
		if err != nil {
			return nil, false, err
		}
	}
	return r, isGRPC, c.SetDeadline(time.Time{})
}

func isTypeOfGRPC(f hpack.HeaderField) bool {
	return f.Name == "content-type" && strings.HasPrefix(f.Value, "application/grpc")
}

// replayed is a connection whose first bytes are in memory.
type replayed struct {
	net.Conn
	unread bytes.Buffer
}

func (r *replayed) Read(b []byte) (int, error) {
	if r.unread.Len() > 0 {
		return r.unread.Read(b)
	}
	return r.Conn.Read(b)
}

// serveOthers serves requests that are not gRPC, until the connection ends.
func serveOthers(r *replayed, server *http.Server) {
	c := net.Conn(r)
	if encrypted, ok := r.Conn.(*tls.Conn); ok {
		c = withTLS{r, encrypted}
	}
	//nolint:staticcheck // net/http cannot continue a connection with TLS whose first bytes were read.
	(&http2.Server{IdleTimeout: server.IdleTimeout}).ServeConn(c, &http2.ServeConnOpts{BaseConfig: server})
}

// withTLS gives requests the certificate of their client.
type withTLS struct {
	net.Conn
	encrypted *tls.Conn
}

func (c withTLS) ConnectionState() tls.ConnectionState { return c.encrypted.ConnectionState() }
