package sitecheck

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/unit"
)

const (
	// Timeout limits a probe.
	Timeout = 10 * time.Second
	// userAgent names the probes in the log of an application. It also stands for the label of a wildcard.
	userAgent = "strake-probe"
	// maxResponse limits what a probe reads. Servers log an error if a client leaves in the middle of a page.
	maxResponse = 1 << 20
	// bodyTime limits the wait for a body, which may be a stream.
	bodyTime = 200 * time.Millisecond
)

// Result is the outcome of a probe. The zero value means that there was none.
type Result struct {
	// Status is 0 if there was no response. Failure then has the reason.
	Status  int    `json:",omitempty"`
	Failure string `json:",omitempty"`
}

// Fails reports whether a visitor would get an error of the server. A server that only refuses GET has answered.
func (r Result) Fails() bool {
	isServerError := r.Status >= http.StatusInternalServerError && r.Status != http.StatusNotImplemented
	return isServerError || r.Failure != ""
}

// Succeeds reports whether a visitor would get a page or a redirect.
func (r Result) Succeeds() bool { return r.Status > 0 && r.Status < http.StatusBadRequest }

// String completes "GET / ...".
func (r Result) String() string {
	if r.Status == 0 {
		return "gets no response: " + r.Failure
	}
	return fmt.Sprint("gets the status ", r.Status)
}

// Root returns the path that AskRoot asks for.
func Root(site unit.Frontend) string { return site.Path + "/" }

// AskRoot sends a GET for the root of a site to one of its backends, as the proxy would. It follows no redirect.
func AskRoot(ctx context.Context, site unit.Frontend, backend netip.AddrPort) Result {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	conn, err := new(sockets.Dialer).DialContext(ctx, "tcp", backend.String())
	if err != nil {
		return Result{Failure: describe(ctx, err)}
	}
	response, _, err := get(ctx, conn, site, Root(site), http.Header{"X-Forwarded-Proto": {"https"}})
	if err != nil {
		return Result{Failure: describe(ctx, err)}
	}
	return Result{Status: response.StatusCode}
}

// WayFault tells how a client fails to reach a site.
type WayFault string

// The faults.
const (
	NoConnection WayFault = "no-connection"
	NoResponse   WayFault = "no-response"
	OtherServer  WayFault = "other-server" // the response is not from a proxy of Strake
	UnknownSite  WayFault = "unknown-site"
)

// WayResult is zero if the proxy has answered, and knows the site.
type WayResult struct {
	Fault  WayFault `json:",omitempty"`
	Detail string   `json:",omitempty"`
}

// AskProxy connects to a real port with the name of a site. The proxy answers by itself, and does not log that.
// The probe accepts each certificate, because the status judges those by their secrets.
func AskProxy(ctx context.Context, dialer *sockets.Dialer, site unit.Frontend, port netip.AddrPort) WayResult {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	conn, err := dialer.DialContext(ctx, "tcp", port.String())
	if err != nil {
		return WayResult{NoConnection, describe(ctx, err)}
	}
	conn = tls.Client(conn, &tls.Config{ServerName: hostOf(site), InsecureSkipVerify: true})
	response, body, err := get(ctx, conn, site, ReadinessPath, http.Header{SiteHeader: {site.Host + Root(site)}})
	switch {
	case err != nil:
		return WayResult{NoResponse, describe(ctx, err)}
	case body != "ready\n" && body != "not ready\n":
		return WayResult{OtherServer, fmt.Sprint("status ", response.StatusCode)}
	case response.Header.Get(SiteHeader) == NoSite:
		return WayResult{Fault: UnknownSite}
	}
	return WayResult{}
}

// get sends one request, and closes the connection. The body may be incomplete.
func get(ctx context.Context, conn net.Conn, site unit.Frontend, path string, header http.Header) (_ *http.Response, body string, _ error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+hostOf(site)+path, nil)
	if err != nil {
		return nil, "", err
	}
	request.Header = header
	request.Header.Set("User-Agent", userAgent)
	request.Header.Set("Accept", "*/*")
	request.Close = true
	if err := request.Write(conn); err != nil {
		return nil, "", err
	}
	reader := bufio.NewReader(io.LimitReader(conn, maxResponse))
	for {
		response, err := http.ReadResponse(reader, request)
		if err != nil {
			return nil, "", err
		}
		if response.StatusCode < http.StatusOK { // such as early hints
			continue
		}
		_ = conn.SetReadDeadline(time.Now().Add(bodyTime)) // fails only if the read does
		text, _ := io.ReadAll(response.Body)               // the status has arrived
		_ = response.Body.Close()
		return response, string(text), nil
	}
}

// hostOf returns a name that the site serves.
func hostOf(site unit.Frontend) string { return strings.Replace(site.Host, "*", userAgent, 1) }

// describe returns a reason that is the same each time, and has no text of the server.
func describe(ctx context.Context, err error) string {
	errno, isErrno := errors.AsType[syscall.Errno](err)
	switch {
	case ctx.Err() != nil, errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return "timeout"
	case isErrno:
		return errno.Error()
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "the server closes the connection"
	}
	return "the server speaks another protocol"
}
