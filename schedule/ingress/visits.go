package ingress

import (
	"bufio"
	"context"
	"encoding/csv"
	"fmt"
	"hash/fnv"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
)

// TakeVisits returns what HAProxy has counted since the last call, for each site with news. A name is followed by
// the path of the site. The first call returns all that the current worker has counted. Spread and HasWorked are
// not set.
//
// Each request counts once, also across reloads. After an error, the result lacks the current worker, and the next
// call makes up for that.
func (p plumbing) TakeVisits(ctx context.Context) (map[string]sitecheck.Visits, error) {
	return p.master.meter.take(ctx)
}

// meter adds up the counters of the workers. Each worker begins at zero, and its counters end with it.
//
// An old worker exits with its last connection. So the meter opens one before a reload, and closes it when it has
// read the last request. It uses the socket of the workers, because a reload closes all connections to the master.
type meter struct {
	socket string

	mu      sync.Mutex                  // held during each reading
	workers []*workerCounts             // the latest ones; during a reload, two of them accept connections
	untaken map[string]sitecheck.Visits // by site
}

// workerCounts has the last counters of a worker, by site.
type workerCounts struct {
	pid   string
	sites map[string]sitecheck.Visits
}

const (
	// keptWorkers is more than can accept connections at one time.
	keptWorkers = 4
	// An old worker is asked after minLinger, and then ever more rarely. maxLinger is how long it can outlive its clients.
	minLinger = 20 * time.Millisecond
	maxLinger = time.Second
)

func newMeter(dir string) *meter {
	return &meter{socket: filepath.Join(dir, workerSocket), untaken: map[string]sitecheck.Visits{}}
}

func (m *meter) take(ctx context.Context) (map[string]sitecheck.Visits, error) {
	s, err := m.open(ctx)
	if err == nil {
		err = m.read(s)
		s.close()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	taken := m.untaken
	m.untaken = map[string]sitecheck.Visits{}
	if err != nil {
		return taken, fmt.Errorf("read the counters of HAProxy: %w", err)
	}
	return taken, nil
}

// beforeReload connects to the current worker. After the reload, the result reads that worker in the background,
// until it has no clients or ctx ends. A worker of an earlier version has no socket, and is not read.
func (m *meter) beforeReload(ctx context.Context) (afterReload func(isReplaced bool)) {
	s, err := m.open(ctx)
	if err != nil {
		return func(bool) {}
	}
	return func(isReplaced bool) {
		if isReplaced {
			go m.readToEnd(ctx, s)
		} else {
			s.close()
		}
	}
}

func (m *meter) readToEnd(ctx context.Context, s *session) {
	defer s.close()
	lastClients := ""
	for pause := minLinger; ; pause = min(2*pause, maxLinger) {
		info, err := s.ask("show info")
		if err != nil {
			return
		}
		clients := setting([]byte(info), "CurrConns:")
		isDone := clients == "0" && setting([]byte(info), "Stopping:") == "1"
		if isDone || clients != lastClients { // a WebSocket can keep a worker for an hour
			err = m.read(s)
		}
		lastClients = clients
		if isDone || err != nil || wait.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// read adds the news of a worker to untaken.
func (m *meter) read(s *session) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	table, err := s.ask("show stat -1 6 -1") // 6 selects backends and servers
	if err != nil {
		return err
	}
	for name, now := range parseCounters(table) {
		last := s.counts.sites[name]
		news := sitecheck.Visits{
			Requests:  advance(&last.Requests, now.Requests),
			Answers:   advance(&last.Answers, now.Answers),
			Successes: advance(&last.Successes, now.Successes),
			Errors:    advance(&last.Errors, now.Errors),
		}
		if news.Requests > 0 || len(last.Pages) > 0 { // the second case notices that they have expired
			entries, _ := s.ask("show table " + site{Name: name}.Backend()) // the counts matter more
			now.Pages = parsePages(entries)
			news.Pages = newPages(last.Pages, now.Pages)
			last.Pages = now.Pages
		}
		s.counts.sites[name] = last
		if news.Requests+news.Answers+news.Errors > 0 {
			m.untaken[name] = m.untaken[name].Add(news)
		}
	}
	return nil
}

// advance raises a counter, and returns by how much. A difference of two counters of HAProxy can sink for a moment.
func advance(last *int64, now int64) int64 {
	step := max(0, now-*last)
	*last += step
	return step
}

// newPages returns the difference of two readings of a table.
func newPages(last, now map[uint64]sitecheck.PageVisits) map[uint64]sitecheck.PageVisits {
	news := map[uint64]sitecheck.PageVisits{}
	for key, page := range now {
		if page.Requests >= last[key].Requests { // else the entry has begun again
			page.Requests -= last[key].Requests
		}
		if page.Requests > 0 {
			news[key] = page
		}
	}
	return news
}

// parseCounters returns the counters of each site in the output of "show stat".
//
// A backend counts a request at its begin, and its status at its end, also one of HAProxy's own. A server counts a
// status as it arrives, so a download or a WebSocket has its answer at once. A relayed request counts only in the
// worker that gets it.
func parseCounters(table string) map[string]sitecheck.Visits {
	reader := csv.NewReader(strings.NewReader(table))
	reader.FieldsPerRecord = -1
	reader.LazyQuotes = true
	reader.ReuseRecord = true
	header, _ := reader.Read() // with these settings, only the end is an error
	columns := map[string]int{}
	for i, name := range header {
		columns[name] = i
	}
	sites := map[string]sitecheck.Visits{}
	for {
		row, err := reader.Read()
		if err != nil {
			return sites
		}
		name, isSite := siteOfBackend(row[0])
		if !isSite || len(row) < max(2, len(header)) {
			continue
		}
		value := func(column string) int64 {
			n, _ := strconv.ParseInt(row[columns[column]], 10, 64) // an empty field is 0
			return n
		}
		v := sites[name]
		switch row[1] {
		case "BACKEND":
			v.Requests += value("stot")
			v.Errors += value("hrsp_5xx")
			v.Answers += value("dreq")
		case "relay":
			v.Requests -= value("stot")
			v.Errors -= value("hrsp_5xx")
		default:
			successes := value("hrsp_1xx") + value("hrsp_2xx") + value("hrsp_3xx")
			v.Successes += successes
			v.Answers += successes + value("hrsp_4xx")
		}
		sites[name] = v
	}
}

// parsePages reads the output of "show table", whose entries have this form:
//
//	0x7f3c2c02: key=8D0D5C1B7F000001 use=0 exp=29500 http_req_cnt=12
func parsePages(entries string) map[uint64]sitecheck.PageVisits {
	pages := map[uint64]sitecheck.PageVisits{}
	for line := range strings.Lines(entries) {
		_, rest, _ := strings.Cut(line, " key=")
		key, _, _ := strings.Cut(rest, " ")
		_, count, _ := strings.Cut(rest, " http_req_cnt=")
		if n, err := strconv.ParseInt(strings.TrimSpace(count), 10, 64); err == nil {
			sum := fnv.New64a()
			sum.Write([]byte(key))
			pages[sum.Sum64()] = sitecheck.PageVisits{Requests: n}
		}
	}
	return pages
}

// session is a connection to one worker.
type session struct {
	conn   net.Conn
	reader *bufio.Reader
	close  func()
	counts *workerCounts // guarded by meter.mu
}

// open connects to the current worker. The end of ctx closes the session.
func (m *meter) open(ctx context.Context) (*session, error) {
	conn, err := (&net.Dialer{Timeout: hangTimeout}).DialContext(ctx, "unix", m.socket)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	s := &session{conn: conn, reader: bufio.NewReader(conn), close: func() { stop(); conn.Close() }}
	info := ""
	if _, err = s.ask("prompt"); err == nil {
		info, err = s.ask("show info")
	}
	if err != nil {
		s.close()
		return nil, err
	}
	s.counts = m.countsOf(setting([]byte(info), "Pid:"))
	return s, nil
}

func (m *meter) countsOf(pid string) *workerCounts {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.IndexFunc(m.workers, func(w *workerCounts) bool { return w.pid == pid }); i >= 0 {
		return m.workers[i]
	}
	counts := &workerCounts{pid: pid, sites: map[string]sitecheck.Visits{}}
	m.workers = append(m.workers[max(0, len(m.workers)-keptWorkers+1):], counts)
	return counts
}

// ask sends a command, and returns all up to the next prompt.
func (s *session) ask(command string) (string, error) {
	const prompt = "\n> "
	if err := s.conn.SetDeadline(time.Now().Add(hangTimeout)); err != nil {
		return "", err
	}
	if _, err := io.WriteString(s.conn, command+"\n"); err != nil {
		return "", err
	}
	var answer strings.Builder
	for {
		part, err := s.reader.ReadString(' ')
		if err != nil {
			return "", fmt.Errorf("HAProxy has not answered %q: %w", command, err)
		}
		answer.WriteString(part)
		if text, isWhole := strings.CutSuffix(answer.String(), prompt); isWhole {
			return text, nil
		}
	}
}
