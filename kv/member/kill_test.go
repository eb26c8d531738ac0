package member_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/porttest"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/raftstore"
)

// processEnv is an environment variable. If it is set, the test binary runs a member
// instead of tests. The process reads requests from standard input, one JSON object per
// line, and writes replies to standard output. It ends at the end of the input.
const processEnv = "STRAKE_TEST_MEMBER"

func TestMain(m *testing.M) {
	if cfg := os.Getenv(processEnv); cfg != "" {
		if err := runProcess(cfg); err != nil {
			fmt.Fprintln(os.Stderr, "member process:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// processConfig configures the member of a process.
type processConfig struct {
	Place    int // index of the member in Initial
	Dir      string
	Initial  []raftstore.InitialMember
	Existing bool
	Tight    bool
}

type request struct {
	ID int
	Op op
}

type reply struct {
	ID     int
	Answer answer
}

func runProcess(env string) error {
	var p processConfig
	if err := json.Unmarshal([]byte(env), &p); err != nil {
		return err
	}
	self := p.Initial[p.Place]
	ctx := context.Background()
	ls, err := member.Listen(ctx, self.URLs)
	if err != nil {
		return err
	}
	cfg := member.Config{
		Name: self.Name, DataDir: p.Dir, PeerListeners: ls, AdvertisePeerURLs: self.URLs, InitialCluster: p.Initial,
		Existing: p.Existing, HeartbeatInterval: heartbeat, ElectionTimeout: election,
	}
	if p.Tight {
		tight(&cfg)
	}
	f := &faults{net: onSockets(), initial: p.Initial}
	for i, m := range p.Initial {
		f.net.name(strings.TrimPrefix(m.URLs[0], "http://"), i)
	}
	cfg.DialPeer = f.net.dialer(p.Place)
	cfg.Now = func() time.Time { return time.Now().Round(0).Add(time.Duration(f.skew.Load())) }
	m, err := member.Open(ctx, cfg)
	if err != nil {
		return err
	}
	serveOps(m, f)
	return m.Close(ctx)
}

// faults are the network and the wall clock of a process.
type faults struct {
	net     *network
	initial []raftstore.InitialMember
	skew    atomic.Int64
}

// administer executes an op on the member or its cluster. It passes operations on keys to
// perform. The caller retries an op with an unknown outcome, so "add" and "remove" succeed
// if an earlier attempt has already taken effect.
func administer(ctx context.Context, m *member.Member, f *faults, o op) answer {
	var err error
	switch o.Kind {
	case "log": // Index is the first entry, Value the last
		first, last := m.Log()
		return answer{Index: first, Value: fmt.Sprint(last)}
	case "grant", "attach", "renew", "revoke":
		return performOnLease(ctx, m, o)
	case "leader": // Index is its place
		err = m.CheckHealth(ctx)
		for _, info := range m.Members() {
			if info.ID == m.Leader() && err == nil {
				return answer{Index: uint64(slices.IndexFunc(f.initial, func(i raftstore.InitialMember) bool { return i.URLs[0] == info.PeerURLs[0] }))}
			}
		}
		return answer{Outcome: "lost"}
	case "isolate": // Value is a place
		f.net.isolate(int(o.Value[0] - '0'))
	case "heal":
		f.net.heal()
	case "jump": // Value is a duration
		var by time.Duration
		by, err = time.ParseDuration(o.Value)
		f.skew.Add(int64(by))
	case "snapshots":
		return answer{Index: m.Snapshots()}
	case "learners": // Index is their number
		return answer{Index: uint64(len(slices.DeleteFunc(m.Members(), func(info kv.Member) bool { return !info.Learner })))}
	case "add": // Key is a URL
		if _, err = m.AddMember(ctx, []string{o.Key}); errors.Is(err, kv.ErrMemberExists) {
			err = nil // an earlier attempt has added it
		}
	case "remove": // Key is a URL
		i := slices.IndexFunc(m.Members(), func(info kv.Member) bool { return info.PeerURLs[0] == o.Key })
		if i >= 0 {
			err = m.RemoveMember(ctx, m.Members()[i].ID)
		}
	default:
		return perform(ctx, m, o)
	}
	if err != nil {
		return answer{Outcome: "unknown", Err: err.Error()}
	}
	return answer{}
}

func serveOps(m *member.Member, f *faults) {
	var mu sync.Mutex
	out := json.NewEncoder(os.Stdout)
	in := json.NewDecoder(os.Stdin)
	for {
		var req request
		if err := in.Decode(&req); err != nil {
			return
		}
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
			defer cancel()
			a := administer(ctx, m, f, req.Op)
			mu.Lock()
			defer mu.Unlock()
			_ = out.Encode(reply{req.ID, a}) // fails only if the test has ended
		}()
	}
}

// A process runs one member.
type process struct {
	cmd  *exec.Cmd
	in   io.Closer
	done chan struct{} // closed when the process has ended

	mu      sync.Mutex
	enc     *json.Encoder
	waiting map[int]chan answer
	last    int
}

func startProcess(t *testing.T, cfg processConfig) *process {
	t.Helper()
	env, err := json.Marshal(cfg)
	if err != nil {
		t.Fatal(err)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe)
	cmd.Env = append(os.Environ(), processEnv+"="+string(env))
	cmd.Stderr = t.Output()
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p := &process{cmd: cmd, in: in, done: make(chan struct{}), enc: json.NewEncoder(in), waiting: map[int]chan answer{}}
	go p.read(out)
	return p
}

func (p *process) read(out io.Reader) {
	sc := bufio.NewScanner(out)
	for sc.Scan() {
		var r reply
		if json.Unmarshal(sc.Bytes(), &r) != nil {
			break // the process was killed while writing
		}
		p.mu.Lock()
		p.waiting[r.ID] <- r.Answer
		delete(p.waiting, r.ID)
		p.mu.Unlock()
	}
	_ = p.cmd.Wait() // the process was killed, or has printed its error to standard error
	close(p.done)
}

// do executes an op. If the process dies before it replies, the outcome is unknown.
func (p *process) do(o op) answer {
	ch := make(chan answer, 1)
	p.mu.Lock()
	p.last++
	id := p.last
	p.waiting[id] = ch
	err := p.enc.Encode(request{id, o})
	p.mu.Unlock()
	if err == nil {
		select {
		case a := <-ch:
			return a
		case <-p.done:
		}
		select {
		case a := <-ch:
			return a
		default:
			err = errors.New("process was killed")
		}
	}
	if o.Kind == "get" {
		return answer{Outcome: "lost", Err: err.Error()}
	}
	return answer{Outcome: "unknown", Err: err.Error()}
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // fails if the process has already ended
	<-p.done
}

// A fleet has the processes of a cluster, one for each member. Some may have been killed.
type fleet struct {
	t    *testing.T
	cfgs []processConfig

	mu    sync.Mutex
	procs []*process
}

func newFleet(t *testing.T, n int) *fleet {
	f := &fleet{t: t, procs: make([]*process, n)}
	var initial []raftstore.InitialMember
	for i := range n {
		u := "http://" + porttest.Addr(t)
		initial = append(initial, raftstore.InitialMember{Name: fmt.Sprintf("m%d", i), URLs: []string{u}})
	}
	for i := range n {
		f.cfgs = append(f.cfgs, processConfig{Place: i, Dir: t.TempDir(), Initial: initial})
	}
	t.Cleanup(func() {
		for i := range n {
			f.kill(i)
		}
	})
	return f
}

func (f *fleet) start(i int) {
	p := startProcess(f.t, f.cfgs[i])
	f.mu.Lock()
	defer f.mu.Unlock()
	f.procs[i] = p
}

func (f *fleet) kill(i int) {
	f.mu.Lock()
	p := f.procs[i]
	f.procs[i] = nil
	f.mu.Unlock()
	if p != nil {
		p.kill()
	}
}

func (f *fleet) do(_ context.Context, i int, o op) answer {
	f.mu.Lock()
	p := f.procs[i]
	f.mu.Unlock()
	if p == nil {
		return answer{Outcome: "lost", Err: "process is down"}
	}
	return p.do(o)
}

// ask executes an op on process a or b. It tries them in turn until the op succeeds.
func (f *fleet) ask(a, b int, o op) answer {
	f.t.Helper()
	for i := a; ; i = a + b - i {
		if res := f.do(f.t.Context(), i, o); res.Outcome == "" {
			return res
		} else if f.t.Context().Err() != nil {
			f.t.Fatalf("%+v: %+v", o, res)
		}
	}
}

// outrun writes until the logs of a and b no longer have the entry after last, so that
// the stopped member needs a snapshot.
func (f *fleet) outrun(a, b int, last uint64) {
	f.t.Helper()
	value := strings.Repeat("v", 2<<10)
	for i := 0; f.ask(a, a, op{Kind: "log"}).Index <= last+1 || f.ask(b, b, op{Kind: "log"}).Index <= last+1; i++ {
		f.ask(a, b, op{Kind: "set", Key: fmt.Sprintf("/outrun/%d", i%10), Value: value})
	}
}

// replace removes a dead process from the cluster and starts a new member with an
// empty disk on another port.
func (f *fleet) replace(i, a, b int) {
	f.t.Helper()
	dead := f.cfgs[i].Initial[f.cfgs[i].Place]
	u := "http://" + porttest.Addr(f.t)
	f.ask(a, b, op{Kind: "remove", Key: dead.URLs[0]})
	f.ask(a, b, op{Kind: "add", Key: u})
	now := slices.Clone(f.cfgs[i].Initial)
	now[f.cfgs[i].Place] = raftstore.InitialMember{Name: dead.Name + "x", URLs: []string{u}}
	for j := range f.cfgs {
		f.cfgs[j].Initial = now
	}
	f.cfgs[i].Dir, f.cfgs[i].Existing = f.t.TempDir(), true
	f.start(i)
	// Wait until the new member is a voter. Before that, killing another one would
	// lose the quorum.
	for f.ask(a, b, op{Kind: "learners"}).Index > 0 {
		time.Sleep(20 * time.Millisecond)
	}
}

// TestKilledMembersLoseNoAcknowledgedWrite kills members with SIGKILL while clients
// write: first one at a time, then all at once.
func TestKilledMembersLoseNoAcknowledgedWrite(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts processes")
	}
	f := newFleet(t, 3)
	for i := range f.procs {
		f.start(i)
	}
	w := startWorkload(t, 3, f.do)
	for round := range 6 {
		i := round % 3
		w.progress(60, 0, 1, 2)
		f.kill(i)
		w.progress(30, (i+1)%3, (i+2)%3)
		f.start(i)
		w.progress(5, i)
	}
	for i := range f.procs {
		f.kill(i)
	}
	for i := range f.procs {
		f.start(i)
	}
	w.progress(30, 0, 1, 2)
	w.check(t)
}

// TestKilledMembersAreReplacedAndCatchUp kills members with SIGKILL and keeps them
// down until they need a snapshot. It kills them again while they receive it, and
// replaces some with new members.
func TestKilledMembersAreReplacedAndCatchUp(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts processes")
	}
	f := newFleet(t, 3)
	for i := range f.procs {
		f.cfgs[i].Tight = true
		f.start(i)
	}
	w := startWorkload(t, 3, f.do)
	installed := uint64(0)
	for round := range 6 {
		i := round % 3
		a, b := (i+1)%3, (i+2)%3
		w.progress(30, 0, 1, 2)
		last, err := strconv.ParseUint(f.ask(i, i, op{Kind: "log"}).Value, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		f.kill(i)
		if round%2 == 0 {
			f.outrun(a, b, last)
			f.start(i)
			w.progress(5*round, a, b)
			f.kill(i)
			f.start(i)
		} else {
			f.replace(i, a, b)
		}
		w.progress(5, i)
		installed += f.ask(i, i, op{Kind: "snapshots"}).Index
	}
	w.check(t)
	if t.Logf("%d snapshots installed", installed); installed == 0 {
		t.Error("nobody needed a snapshot")
	}
}
