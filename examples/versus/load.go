package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// load generates requests. Each client is a goroutine with one connection, which sends one
// request after the other. It does not use net/http, to leave more CPU time to the servers.
type load struct {
	Op       string        `enum:"put,get,quorum,watch" required:"" help:"Operation: put, get, quorum or watch."`
	Addrs    []string      `required:"" help:"Client addresses of the members."`
	Clients  int           `default:"64" help:"Number of connections."`
	Duration time.Duration `default:"2s" help:"Duration."`
	Keys     int           `default:"10000" help:"Number of keys."`
	Bytes    int           `default:"256" help:"Size of a value."`

	next atomic.Int64 // number of requests so far; selects the key
}

// A result is the output of the load generator, as JSON.
type result struct {
	Ops      int
	Elapsed  time.Duration
	P50, P99 time.Duration
}

// rate returns operations per second.
func (r result) rate() float64 { return float64(r.Ops) / r.Elapsed.Seconds() }

// run generates the load and writes the result.
func (l *load) run(ctx context.Context, out io.Writer) error {
	times := make([][]time.Duration, l.Clients)
	errs := make([]error, l.Clients)
	begin := time.Now()
	end := begin.Add(l.Duration)
	var wg sync.WaitGroup
	for i := range l.Clients {
		wg.Go(func() { times[i], errs[i] = l.client(ctx, i, end) })
	}
	wg.Wait()
	r := result{Elapsed: time.Since(begin)}
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	all := slices.Concat(times...)
	if len(all) == 0 {
		return fmt.Errorf("no request completed in %v", l.Duration)
	}
	slices.Sort(all)
	r.Ops, r.P50, r.P99 = len(all), all[len(all)/2], all[len(all)*99/100]
	return json.NewEncoder(out).Encode(r)
}

// client sends requests until the given time. It returns the duration of each request.
func (l *load) client(ctx context.Context, i int, end time.Time) ([]time.Duration, error) {
	c, err := dial(ctx, net.Dialer{}, l.Addrs[i%len(l.Addrs)])
	if err != nil {
		return nil, err
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	once := func() (time.Duration, error) { return l.ask(c) }
	if l.Op == "watch" {
		w, err := dial(ctx, net.Dialer{}, l.Addrs[(i+1)%len(l.Addrs)]) // the next member, if there are several
		if err != nil {
			return nil, err
		}
		defer w.Close()
		once = func() (time.Duration, error) { return l.notice(c, w, i) }
	}
	var times []time.Duration
	for time.Now().Before(end) || l.Op == "put" && l.Clients > 1 && l.next.Load() < int64(l.Keys) { // the gets need all keys
		took, err := once()
		if err != nil {
			return nil, fmt.Errorf("%s at %s: %w", l.Op, c.RemoteAddr(), err)
		}
		times = append(times, took)
	}
	return times, nil
}

// ask sends one request for the next key and returns its duration.
func (l *load) ask(c *client) (time.Duration, error) {
	key := l.next.Add(1) * 7919 % int64(l.Keys) // the prime spreads consecutive requests over the keys
	begin := time.Now()
	var err error
	switch l.Op {
	case "put":
		err = c.put(fmt.Sprintf("/v2/keys/bench/%d", key), l.Bytes)
	case "get":
		err = c.get(fmt.Sprintf("/v2/keys/bench/%d", key))
	case "quorum":
		err = c.get(fmt.Sprintf("/v2/keys/bench/%d?quorum=true", key))
	}
	if err == nil {
		err = c.answer()
	}
	return time.Since(begin), err
}

// notice measures watch latency: the time from the start of a write until a watcher of that key
// receives the event.
func (l *load) notice(writer, watcher *client, i int) (time.Duration, error) {
	path := fmt.Sprintf("/v2/keys/watch/%d", i)
	if err := watcher.get(path + "?wait=true"); err != nil {
		return 0, err
	}
	if err := watcher.head(); err != nil {
		return 0, err
	}
	begin := time.Now()
	if err := writer.put(path, l.Bytes); err != nil {
		return 0, err
	}
	if err := watcher.body(); err != nil {
		return 0, err
	}
	took := time.Since(begin)
	return took, writer.answer()
}

// A client is a minimal HTTP client with one connection.
type client struct {
	net.Conn
	r       *bufio.Reader
	buf     []byte
	value   string
	length  int // Content-Length
	chunked bool
}

func dial(ctx context.Context, from net.Dialer, addr string) (*client, error) {
	c, err := from.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return &client{Conn: c, r: bufio.NewReaderSize(c, 16<<10)}, nil
}

func (c *client) get(path string) error {
	c.buf = append(append(append(c.buf[:0], "GET "...), path...), " HTTP/1.1\r\nHost: bench\r\n\r\n"...)
	_, err := c.Write(c.buf)
	return err
}

func (c *client) put(path string, bytes int) error {
	if len(c.value) != bytes {
		c.value = strings.Repeat("v", bytes)
	}
	c.buf = fmt.Appendf(c.buf[:0], "PUT %s HTTP/1.1\r\nHost: bench\r\nContent-Type: application/x-www-form-urlencoded\r\n"+
		"Content-Length: %d\r\n\r\nvalue=%s", path, len("value=")+bytes, c.value)
	_, err := c.Write(c.buf)
	return err
}

// answer reads a response.
func (c *client) answer() error {
	if err := c.head(); err != nil {
		return err
	}
	return c.body()
}

// head reads status and headers. It returns an error unless the status is 2xx.
func (c *client) head() error {
	c.length, c.chunked = 0, false
	line, err := c.r.ReadSlice('\n')
	if err != nil {
		return err
	}
	const version = "HTTP/1.1 "
	if len(line) < len(version)+3 || line[len(version)] != '2' {
		return fmt.Errorf("response %q", line)
	}
	for {
		line, err := c.r.ReadSlice('\n')
		if err != nil {
			return err
		}
		if len(line) <= 2 {
			return nil
		}
		if n, ok := number(line, "Content-Length: ", 10); ok {
			c.length = n
		}
		c.chunked = c.chunked || string(line) == "Transfer-Encoding: chunked\r\n"
	}
}

// body reads and discards the body.
func (c *client) body() error {
	if !c.chunked {
		_, err := c.r.Discard(c.length)
		return err
	}
	for {
		line, err := c.r.ReadSlice('\n')
		if err != nil {
			return err
		}
		n, ok := number(line, "", 16)
		if !ok {
			return fmt.Errorf("chunk begins with %q", line)
		}
		if _, err := c.r.Discard(n + 2); err != nil || n == 0 {
			return err
		}
	}
}

// number parses a line that consists of the prefix and a number.
func number(line []byte, prefix string, base int) (n int, ok bool) {
	if len(line) < len(prefix)+3 || string(line[:len(prefix)]) != prefix {
		return 0, false
	}
	for _, c := range line[len(prefix) : len(line)-2] {
		digit := strings.IndexByte("0123456789abcdef", c)
		if digit < 0 || digit >= base {
			return 0, false
		}
		n = n*base + digit
	}
	return n, true
}
