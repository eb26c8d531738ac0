//go:build linux

package machines_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// read fetches a path to its end, and returns the number of its bytes.
func (s *shoppers) read(ctx context.Context, path, accept string) (int64, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, s.url+path, nil)
	if err != nil {
		return 0, err
	}
	request.Header.Set("Accept", accept)
	response, err := s.clients[0].Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	return io.Copy(io.Discard, response.Body)
}

// keepOpen always has an event stream and a download open until stop. A client of a stream connects again. If
// mustComplete is set, no download may be cut.
func (s *shoppers) keepOpen(mustComplete bool) (stop func()) {
	ctx, cancel := context.WithCancel(s.Context())
	var clients sync.WaitGroup
	clients.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			_, _ = s.read(ctx, "/events", "text/event-stream")
		}
	})
	clients.Go(func() {
		for ctx.Err() == nil {
			if size, err := s.read(ctx, "/download", "*/*"); mustComplete && size != 40000 && ctx.Err() == nil {
				s.Errorf("at %s, a download has ended after %d bytes: %v", time.Now().Format(time.StampMilli), size, err)
			}
		}
	})
	return func() {
		cancel()
		clients.Wait()
	}
}

func TestADeployStartsTheNewVersionFirst(t *testing.T) {
	s := openWithShoppers(t, "news")
	m, home := s.machines[0], s.homeOf("news-db")
	wantWait := func(got, limit time.Duration) {
		t.Helper()
		if got > limit {
			t.Errorf("a request has waited for %v, want at most %v", got, limit)
		}
	}
	const started = "podman inspect --format '{{.State.StartedAt}}' news-web-1 news-migrate-1"

	run(t, m, strings.ReplaceAll(setOwnCertificate, shopName, "news.example.com"))
	stop := s.keepOpen(true)
	wantWait(s.during("ten deploys", func() {
		for version := 1; version <= 10; version++ {
			transcript(t, m, fmt.Sprintf("\n$ REV=%d fleetctl apply news\n^  start-first, because it writes no volume$", version))
			s.wantPage(fmt.Sprint("200 version ", version))
		}
	}), 500*time.Millisecond)
	transcript(t, m, "\n$ fleetctl logs news-web | grep -c 'application is loaded'\n^11$")
	before := run(t, s.machines[home], started)
	wantWait(s.during("a further name", func() {
		transcript(t, m, "\n$ REV=10 MORE=www.example.com:8000 fleetctl apply news\n^  no restart, \n^Site: https://www.example.com$")
	}), 500*time.Millisecond)
	if after := run(t, s.machines[home], started); after != before {
		t.Errorf("a change of Host has restarted a container: got the starts %s, want %s", after, before)
	}
	for version, reason := range map[string]string{"exits": "no luck", "hangs": "does no work", "deaf": "listens on 127.0.0.1:8000"} {
		wantWait(s.during("a version that "+version, func() {
			out, err := runWithin(t, stepLimit, m, "bash", "cd /root && MORE= REV="+version+" fleetctl apply news 2>&1")
			if err == nil || !strings.Contains(out, reason) {
				t.Errorf("got %v and\n%s\nwant a failure with %q", err, out, reason)
			}
			s.wantPage("200 version 10")
		}), 500*time.Millisecond)
	}
	stop()

	// The stop and the start are from the journal of the service.
	stop = s.keepOpen(false)
	run(t, m, "cd /root && cp stop-first.yaml news/compose.override.yaml")
	longest := s.during("stop-first", func() {
		transcript(t, m, "\n$ MORE= REV=11 fleetctl apply news\n^  stop-first, because its order is stop-first$")
	})
	stop()
	const gap = `journalctl -o short-unix -u news-web | awk '/Stopping news-web/ {from=$1} /application is loaded/ {to=$1} END {print to-from "s"}'`
	down, err := time.ParseDuration(strings.TrimSpace(run(t, s.machines[home], gap)))
	ok(t, err)
	t.Logf("from the stop to the end of the start: %v", down)
	wantWait(longest, down+time.Second)
	s.wantOrders(s.machines[home], "news-db-1")

	// The power fails while both versions run.
	run(t, m, "cd /root && rm news/compose.override.yaml && systemd-run --same-dir --setenv=REV=12 fleetctl apply news")
	transcript(t, s.machines[home], "\n$ eventually podman ps --format '{{.Names}}'\n^news-web-1$\n^news-web-1-stand-in$")
	s.powerOff(home)
	s.powerOn(home)
	transcript(t, m, `
$ eventually fleetctl releases --no-legend --fields=cause,outcome news | tail -1 && strake status
^(apply|failure)\s+succeeded$
^Everything runs as desired
$ for unit in news-web news-migrate; do fleetctl cat $unit | grep -o 'REV=[0-9]*'; done | uniq | wc -l
^1$`)
	transcript(t, s.machines[home], "\n$ eventually podman ps --all --format '{{.Names}}' | sort | xargs\n^news-db-1 news-migrate-1 news-web-1$")
}
