//go:build linux

package store_test

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/lab/disklab"
	"github.com/strakeproject/strake/internal/lab/netlab"
)

// patience is the time limit of every wait for an event that must happen. It is generous, since
// the tests do not measure speed.
const patience = slowdown * 2 * time.Minute

// cluster runs each member as a process on its own simulated host. The clients run on one more
// host, which has no faults.
type cluster struct {
	t        *testing.T
	net      *netlab.Network
	clients  *netlab.Host
	http     *http.Client
	machines []*machine
	kept     string // see keepDir

	// command returns the command that runs a member, and status requests the status of a member.
	command func(m *machine, args []string) *exec.Cmd
	status  func(m *machine) (status, error)
}

// machine is a host with a disk, and the member that runs on it, if any.
type machine struct {
	name, dir     string
	host          *netlab.Host
	peerURL, base string

	args    []string        // arguments of the last start
	process *netlab.Process // nil while none runs
	disk    *disklab.Disk   // disk of that process
	volume  *disklab.Volume // contains dir; nil if dir is on the disk of the test

	mu  sync.Mutex
	log bytes.Buffer // output of all processes; guarded by mu
}

// Write appends the output of a process to the log.
func (m *machine) Write(p []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.log.Write(p)
}

// newCluster starts a cluster of examples/counter. All members get the additional arguments.
func newCluster(t *testing.T, size int, args ...string) *cluster {
	t.Helper()
	c := newHosts(t, size)
	c.status = c.counterStatus
	c.command = func(m *machine, more []string) *exec.Cmd {
		return exec.Command(counter, slices.Concat([]string{
			"serve", "--name", m.name, "--dir", m.dir, "--peer-url", m.peerURL, "--listen", m.host.Addr().String() + ":8000",
		}, more, args)...)
	}
	for _, m := range c.machines {
		c.start(m, "--initial", c.initial())
	}
	return c
}

// newHosts creates the machines of a cluster without starting members.
func newHosts(t *testing.T, size int) *cluster {
	t.Helper()
	c := &cluster{t: t}
	var err error
	if c.net, err = netlab.New(*seed); err != nil {
		t.Fatal(err)
	}
	t.TempDir() // called first, so that the directories are removed after the members have ended
	t.Cleanup(c.close)
	if c.clients, err = c.net.AddHost("clients"); err != nil {
		t.Fatal(err)
	}
	c.http = &http.Client{Transport: &http.Transport{DialContext: c.clients.DialContext, MaxIdleConnsPerHost: 32}}
	for i := range size {
		c.addMachine(fmt.Sprintf("m%d", i))
	}
	return c
}

// initial returns all machines as a list of initial members: name=url,name=url.
func (c *cluster) initial() string {
	var list []string
	for _, m := range c.machines {
		list = append(list, m.name+"="+m.peerURL)
	}
	return strings.Join(list, ",")
}

func (c *cluster) addMachine(name string) *machine {
	c.t.Helper()
	h, err := c.net.AddHost(name)
	if err != nil {
		c.t.Fatal(err)
	}
	m := &machine{
		name: name, host: h, dir: filepath.Join(c.t.TempDir(), name),
		peerURL: fmt.Sprintf("http://%s:2380", h.Addr()), base: fmt.Sprintf("http://%s:8000", h.Addr()),
	}
	c.machines = append(c.machines, m)
	return m
}

// start starts the member of a machine and does not wait until it is ready.
func (c *cluster) start(m *machine, args ...string) {
	c.t.Helper()
	cmd := c.command(m, args)
	cmd.Stderr = m
	var disk *disklab.Disk
	p, err := m.host.Start(cmd, func() (err error) {
		disk, err = disklab.Attach()
		return err
	})
	if err != nil {
		c.t.Fatal(err)
	}
	m.args, m.process, m.disk = args, p, disk
}

// kill kills the member of a machine, if one is running. The test fails if the member has already
// exited by itself.
func (c *cluster) kill(m *machine) {
	c.t.Helper()
	if m.process == nil {
		return
	}
	select {
	case <-m.process.Done():
		c.t.Errorf("%s ended by itself: %v\n%s", m.name, m.process.Err(), m.tail())
	default:
	}
	m.process.Kill()
	m.disk.Close()
	m.process = nil
}

// restart kills the member if it runs, and starts it with the same arguments.
func (c *cluster) restart(m *machine) {
	c.t.Helper()
	c.kill(m)
	c.start(m, m.args...)
}

// await waits until the member exits by itself, and returns its last log lines.
func (c *cluster) await(m *machine) string {
	c.t.Helper()
	select {
	case <-m.process.Done():
	case <-time.After(patience):
		c.t.Fatalf("%s goes on:\n%s", m.name, m.tail())
	}
	m.disk.Close()
	m.process = nil
	return m.tail()
}

// running returns the machines with a running member.
func (c *cluster) running() []*machine {
	var ms []*machine
	for _, m := range c.machines {
		if m.process != nil {
			ms = append(ms, m)
		}
	}
	return ms
}

func (c *cluster) signal(m *machine, s os.Signal) {
	c.t.Helper()
	if err := m.process.Signal(s); err != nil {
		c.t.Fatalf("%s: %s: %v", m.name, s, err)
	}
}

// tail returns the last lines of a machine's log.
func (m *machine) tail() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	lines := strings.SplitAfter(m.log.String(), "\n")
	return strings.Join(lines[max(0, len(lines)-25):], "")
}

// close kills all processes. If the test failed, it keeps their logs.
func (c *cluster) close() {
	for _, m := range c.machines {
		c.kill(m)
		if m.volume != nil {
			m.volume.Close()
		}
		if log := m.log.String(); strings.Contains(log, "DATA RACE") || strings.Contains(log, "panic:") {
			c.t.Errorf("%s broke:\n%s", m.name, log)
		}
	}
	c.net.Close()
	c.http.CloseIdleConnections()
	if !c.t.Failed() {
		return
	}
	for _, m := range c.machines {
		c.keep(m.name+".log", m.log.String())
		c.t.Logf("last lines of %s:\n%s", m.name, m.tail())
	}
}

// keep writes a file to the directory of a failed test.
func (c *cluster) keep(name, text string) {
	c.t.Helper()
	path := filepath.Join(c.keepDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		c.t.Error(err)
	}
	c.t.Logf("see %s", path)
}

// keepDir returns the directory for logs and histories of a failed test. The directory remains
// after the test run. Without -artifacts, Go deletes the directory of t.ArtifactDir, so keepDir
// creates another one.
func (c *cluster) keepDir() string {
	c.t.Helper()
	if c.kept != "" {
		return c.kept
	}
	if flag.Lookup("test.artifacts").Value.String() == "true" {
		c.kept = c.t.ArtifactDir()
		return c.kept
	}
	var err error
	if c.kept, err = os.MkdirTemp("", "strake-lab-failed-"); err != nil {
		c.t.Fatal(err)
	}
	return c.kept
}

// request sends a request to a member. If the status is 200 or 409, it decodes the response into
// v, else it returns an error. The status is 0 if there was no response.
func (c *cluster) request(ctx context.Context, m *machine, method, path string, v any) (status int, err error) {
	req, err := http.NewRequestWithContext(ctx, method, m.base+path, nil)
	if err != nil {
		return 0, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err
	}
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusConflict || v == nil {
		return resp.StatusCode, fmt.Errorf("%s %.30s on %s: %s: %s", method, path, m.name, resp.Status, bytes.TrimSpace(body))
	}
	if err := json.Unmarshal(body, v); err != nil {
		return resp.StatusCode, fmt.Errorf("%s %.30s on %s: %s: %s", method, path, m.name, resp.Status, bytes.TrimSpace(body))
	}
	return resp.StatusCode, nil
}

// must repeats a request until it succeeds.
func (c *cluster) must(m *machine, method, path string, v any) {
	c.t.Helper()
	c.retry(func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		status, err := c.request(ctx, m, method, path, v)
		if err == nil && status != http.StatusOK {
			err = fmt.Errorf("%s %.30s on %s: status %d", method, path, m.name, status)
		}
		return err
	})
}

// retry repeats f until it succeeds.
func (c *cluster) retry(f func() error) {
	c.t.Helper()
	deadline := time.Now().Add(patience)
	for err := f(); err != nil; err = f() {
		if time.Now().After(deadline) {
			c.t.Fatalf("still: %v", err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// status is the status that a member reports.
type status struct {
	Role              string
	Term, First, Last uint64
}

// counterStatus requests the status of examples/counter.
func (c *cluster) counterStatus(m *machine) (st status, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_, err = c.request(ctx, m, "GET", "/status", &st)
	return st, err
}

// awaitTruncation waits until no running member has the log entry after st.Last. A member that
// stopped with status st then needs a snapshot.
func (c *cluster) awaitTruncation(st status) {
	c.t.Helper()
	c.retry(func() error {
		for _, m := range c.running() {
			if now, err := c.status(m); err != nil || now.First <= st.Last+1 {
				return fmt.Errorf("log of %s begins at %d, which is not after %d (%v)", m.name, now.First, st.Last, err)
			}
		}
		return nil
	})
}

// awaitCopy waits until a member has installed n snapshots since the start of the test.
func (c *cluster) awaitCopy(m *machine, n int) {
	c.t.Helper()
	c.retry(func() error {
		if got := m.copies(); got < n {
			return fmt.Errorf("%s has installed %d copies of the state, want %d", m.name, got, n)
		}
		return nil
	})
}

// copies returns the number of installed snapshots.
func (m *machine) copies() int { return m.logged("snapshot installed") }

// logged returns how often a text is in a machine's log.
func (m *machine) logged(text string) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return bytes.Count(m.log.Bytes(), []byte(text))
}

// leader waits for a leader. It returns the leader and the other running members.
func (c *cluster) leader() (leader *machine, others []*machine) {
	c.t.Helper()
	c.retry(func() error {
		leader, others = nil, nil
		var term uint64
		for _, m := range c.running() {
			st, err := c.status(m)
			others = append(others, m)
			if err == nil && st.Role == "leader" && st.Term > term {
				leader, term = m, st.Term
			}
		}
		if leader == nil {
			return fmt.Errorf("there is no leader")
		}
		return nil
	})
	return leader, slices.DeleteFunc(others, func(m *machine) bool { return m == leader })
}

// memberView is a member in the list that the cluster reports.
type memberView struct {
	ID, Name, Storage string
	Learner           bool
}

// members requests the list of members from one of them.
func (c *cluster) members(via *machine) map[string]memberView {
	c.t.Helper()
	var views []memberView
	c.must(via, "GET", "/members", &views)
	byName := make(map[string]memberView)
	for _, v := range views {
		byName[v.Name] = v
	}
	return byName
}

// awaitStorage waits until the cluster has recorded the disk IDs of all members.
func (c *cluster) awaitStorage(via *machine) {
	c.t.Helper()
	c.retry(func() error {
		for name, v := range c.members(via) {
			if v.Storage == "0" {
				return fmt.Errorf("the disk of %s is not on record", name)
			}
		}
		return nil
	})
}

// join adds a new member on an unused machine and makes it a voter.
func (c *cluster) join(via, m *machine) {
	c.t.Helper()
	c.add(via, m)
	c.promote(via, m)
}

// add adds a new member on an unused machine and starts it.
func (c *cluster) add(via, m *machine) {
	c.t.Helper()
	c.change(via, m, "POST", "/members?name="+m.name+"&url="+url.QueryEscape(m.peerURL), func(v memberView) bool { return v.ID != "" })
	c.start(m, "--join", via.peerURL)
}

// promote makes a member a voter as soon as it has caught up.
func (c *cluster) promote(via, m *machine) {
	c.t.Helper()
	c.change(via, m, "POST", "/members/"+c.members(via)[m.name].ID+"/promote", func(v memberView) bool { return !v.Learner })
}

// remove removes a member from the cluster.
func (c *cluster) remove(via, m *machine) {
	c.t.Helper()
	c.change(via, m, "DELETE", "/members/"+c.members(via)[m.name].ID, func(v memberView) bool { return v.ID == "" })
}

// change repeats a membership change until the list of members shows it. The change can succeed
// even if the response is lost.
func (c *cluster) change(via, m *machine, method, path string, done func(memberView) bool) {
	c.t.Helper()
	c.retry(func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_, err := c.request(ctx, via, method, path, &struct{}{})
		if v := c.members(via)[m.name]; !done(v) {
			return fmt.Errorf("%s is %+v after %v", m.name, v, err)
		}
		return nil
	})
}
