//go:build linux && soak

package machines_test

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/machinelab"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	postgresBin  = "/usr/lib/postgresql/17/bin/"
	postgresPort = 5432
)

// postgres is a rack of three machines with one PostgreSQL. Its clients are on the host outside.
type postgres struct {
	*rack
	ids []string // of the machines

	mu      sync.Mutex
	lastRow int      // guarded by mu
	commits []commit // guarded by mu; only grows
}

// commit is an acknowledged row. All machines have the clock of one kernel.
type commit struct {
	row, machine       int
	serverStart        time.Time
	sent, acknowledged time.Time
}

func bootPostgres(t *testing.T, config string, adjust ...func(*machinelab.Config)) *postgres {
	p := &postgres{rack: bootRack(t, 3, config, append(adjust, withLoopDevices)...)}
	for _, m := range p.machines {
		p.ids = append(p.ids, strings.TrimSpace(run(t, m, "cat /etc/machine-id")))
		write(t, m, "/tmp/image/etc/passwd", "postgres:x:65534:65534::/:/bin/sh\n")
	}
	return p
}

// deploy forms the cluster, and starts the database with more lines in its unit. Each step of the scale has 15 MiB.
func (p *postgres) deploy(scale int, lines string) {
	p.form()
	run(p.T, p.unpack("postgres.txtar"), "echo '"+lines+"' >>/root/pg/db.container && fleetctl apply /root/pg")
	p.fill(p.indexOf("db"), scale)
}

func (p *postgres) fill(machine, scale int) {
	run(p.T, p.machines[machine], fmt.Sprint(postgresBin, "pgbench -h 127.0.0.1 -U postgres -d postgres -iq -s ", scale))
	p.query(machine, postgresPort, "CREATE TABLE written (id int PRIMARY KEY); CHECKPOINT")
}

// pgbench runs outside the machines, and returns its output.
func (p *postgres) pgbench(ctx context.Context, machine int, flags string) (out []byte, _ error) {
	args := []string{debianRoot(p.T), postgresBin + "pgbench", "-n", "-U", "postgres", "-d", "postgres", "-h", p.hosts[machine].Addr().String()}
	err := p.outside.Do(func() (err error) {
		out, err = exec.CommandContext(ctx, "chroot", append(args, strings.Fields(flags)...)...).CombinedOutput()
		return err
	})
	return out, err
}

// switchRules runs a command of nft in the namespace of the rack's switch.
func (p *postgres) switchRules(command string) string {
	var out []byte
	err := p.segment.Switch().Do(func() (err error) {
		out, err = exec.CommandContext(p.Context(), "nft", command).CombinedOutput()
		return err
	})
	if err != nil {
		p.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

// startLoad writes to each machine that accepts connections, so that two servers would both get rows.
// The rate is in transactions of pgbench a second.
func (p *postgres) startLoad(rate int) (stop func()) {
	ctx, cancel := context.WithCancel(p.Context())
	var writers sync.WaitGroup
	for i := range p.machines {
		writers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
				if c, err := p.connect(i, postgresPort, 3*time.Second); err == nil {
					connected, disconnect := context.WithCancel(ctx)
					writers.Go(func() { _, _ = p.pgbench(connected, i, fmt.Sprint("-c 2 -T 86400 -R ", rate)) }) // ends with the server
					p.writeRows(ctx, i, c)
					disconnect()
				}
			}
		})
	}
	stop = func() { cancel(); writers.Wait() }
	p.Cleanup(stop)
	p.awaitCommit()
	return stop
}

// writeRows adds ten rows a second until the connection fails.
func (p *postgres) writeRows(ctx context.Context, machine int, c *postgresConn) {
	defer c.Close()
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		p.mu.Lock()
		p.lastRow++
		row, sent := p.lastRow, time.Now()
		p.mu.Unlock()
		values, err := c.query(fmt.Sprintf("INSERT INTO written VALUES (%d) RETURNING (extract(epoch FROM pg_postmaster_start_time()) * 1000)::bigint", row))
		if err != nil {
			return
		}
		p.mu.Lock()
		p.commits = append(p.commits, commit{row, machine, time.UnixMilli(int64(values[0])), sent, time.Now()})
		p.mu.Unlock()
	}
}

func (p *postgres) history() []commit {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clip(p.commits)
}

func (p *postgres) await(what string, done func() bool) {
	p.Helper()
	for start := time.Now(); !done(); time.Sleep(500 * time.Millisecond) {
		if time.Since(start) > enough {
			p.Fatalf("timeout waiting for %s", what)
		}
	}
}

// awaitCommit returns the next row that a machine acknowledges.
func (p *postgres) awaitCommit(except ...int) (first commit) {
	p.Helper()
	start, known := time.Now(), len(p.history())
	p.await("a commit", func() bool {
		for _, first = range p.history()[known:] {
			if first.sent.After(start) && !slices.Contains(except, first.machine) {
				return true
			}
		}
		return false
	})
	return first
}

// longestGap returns the most seconds between two acknowledged rows.
func longestGap(commits []commit) (gap float64) {
	for i := 1; i < len(commits); i++ {
		gap = max(gap, commits[i].acknowledged.Sub(commits[i-1].acknowledged).Seconds())
	}
	return gap
}

// missing requires that the sums of pgbench agree, and returns the commits that a server lacks.
func (p *postgres) missing(machine, port int, commits []commit) []commit {
	p.Helper()
	sums := p.query(machine, port, `SELECT sum(abalance) FROM pgbench_accounts UNION ALL SELECT sum(tbalance) FROM pgbench_tellers
		UNION ALL SELECT sum(bbalance) FROM pgbench_branches UNION ALL SELECT coalesce(sum(delta), 0) FROM pgbench_history`)
	if slices.Min(sums) != slices.Max(sums) {
		p.Fatalf("m%d, port %d: got the sums %v, want equal ones", machine+1, port, sums)
	}
	rows := p.query(machine, port, "SELECT id FROM written ORDER BY id")
	return slices.DeleteFunc(slices.Clone(commits), func(c commit) bool {
		_, found := slices.BinarySearch(rows, c.row)
		return found
	})
}

// onlyGroup returns the record of the volumes with Copies=, or the zero value if the machine does not answer.
func (s *site) onlyGroup(m *machinelab.Machine) record.VolumeGroup {
	var list struct{ Groups record.VolumeGroups }
	err := s.askFleet(m, "volumes", &list)
	i := slices.IndexFunc(list.Groups, func(g record.VolumeGroup) bool { return !g.Auto })
	if err != nil || i < 0 {
		return record.VolumeGroup{}
	}
	return list.Groups[i]
}

// askFleet reads the API from the host, which is cheaper than a program in the machine.
func (s *site) askFleet(m *machinelab.Machine, path string, result any) error {
	pid, err := m.PID()
	if err != nil {
		return err
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", fmt.Sprint("/proc/", pid, "/root/run/fleet.sock"))
	}
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	response, err := client.Get("http://fleet/fleet/v1/" + path)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return json.NewDecoder(response.Body).Decode(result)
}

// awaitCopy waits until the only holder has a snapshot from after the call.
func (p *postgres) awaitCopy() (source, holder int) {
	p.Helper()
	var g record.VolumeGroup
	start := time.Now()
	p.await("a new copy", func() bool {
		g = p.onlyGroup(p.machines[0])
		return len(g.Holders) == 1 && g.Holders[0].IsCurrent() && g.Holders[0].Time.After(start)
	})
	return slices.Index(p.ids, g.Machine), slices.Index(p.ids, g.Holders[0].Machine)
}

func (p *postgres) query(machine, port int, sql string) []int {
	p.Helper()
	c, err := p.connect(machine, port, enough)
	ok(p.T, err)
	defer c.Close()
	values, err := c.query(sql)
	ok(p.T, err)
	return values
}

// postgresConn speaks the simple query protocol of PostgreSQL, for results with one column of integers.
type postgresConn struct {
	net.Conn
	reader  *bufio.Reader
	timeout time.Duration
}

func (p *postgres) connect(machine, port int, timeout time.Duration) (*postgresConn, error) {
	ctx, cancel := context.WithTimeout(p.Context(), timeout)
	defer cancel()
	conn, err := p.outside.DialContext(ctx, "tcp", fmt.Sprint(p.hosts[machine].Addr(), ":", port))
	if err != nil {
		return nil, err
	}
	c := &postgresConn{conn, bufio.NewReader(conn), timeout}
	if _, err := c.exchange("", "\x00\x03\x00\x00user\x00postgres\x00\x00"); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *postgresConn) query(sql string) ([]int, error) { return c.exchange("Q", sql+"\x00") }

func (c *postgresConn) exchange(kind, text string) (values []int, _ error) {
	if err := c.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return nil, err
	}
	if _, err := c.Write(append(binary.BigEndian.AppendUint32([]byte(kind), uint32(len(text)+4)), text...)); err != nil {
		return nil, err
	}
	for {
		var head [5]byte
		if _, err := io.ReadFull(c.reader, head[:]); err != nil {
			return nil, err
		}
		body := make([]byte, binary.BigEndian.Uint32(head[1:])-4)
		if _, err := io.ReadFull(c.reader, body); err != nil {
			return nil, err
		}
		switch head[0] {
		case 'D': // DataRow
			n, err := strconv.Atoi(string(body[6:]))
			if err != nil {
				return nil, err
			}
			values = append(values, n)
		case 'E': // ErrorResponse
			return nil, errors.New(strings.ReplaceAll(string(body), "\x00", " "))
		case 'Z': // ReadyForQuery
			return values, nil
		}
	}
}

// summary formats the median and the range of any number of values.
func summary(values []float64) string {
	if len(values) == 0 {
		return "no values"
	}
	return fmt.Sprintf("%.1f (%.1f to %.1f, %d values)", percentile(values, 50), slices.Min(values), slices.Max(values), len(values))
}

func percentile(values []float64, percent int) float64 {
	return slices.Sorted(slices.Values(values))[len(values)*percent/100]
}
