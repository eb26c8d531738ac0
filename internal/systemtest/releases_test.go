//go:build linux

package systemtest_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/mvcc"
	"github.com/strakeproject/strake/kv/snapfile"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/seglog"
	"github.com/strakeproject/strake/schedule/registry"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func ok(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// storedReleases have their data in testdata/releases. The first one has no strake, and v3 begins with the third one.
var storedReleases = []string{"7bcf6c0", "5ace910", "b4b5638", "762f4f21", "b5be10c5", "0dc8d903"}

// onFakeClock is memnet.Run from today on, because the recorded certificates are not valid in 2000.
func onFakeClock(t *testing.T, test func(testing.TB)) {
	today := time.Now().Round(0)
	memnet.Run(t, func(t testing.TB) {
		time.Sleep(time.Until(today))
		test(t)
	})
}

// unpack returns a folder with the data of a release, see testdata/releases/record.
func unpack(t testing.TB, release string) string {
	dir := t.TempDir()
	archive := tar.NewReader(must(gzip.NewReader(bytes.NewReader(must(os.ReadFile("testdata/releases/" + release + ".tar.gz"))))))
	for {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		if ok(t, err); h.Typeflag == tar.TypeDir {
			ok(t, os.Mkdir(filepath.Join(dir, h.Name), 0o700))
		} else {
			ok(t, os.WriteFile(filepath.Join(dir, h.Name), must(io.ReadAll(archive)), 0o600))
		}
	}
}

func TestTheDataOfEachReleaseOpensWhole(t *testing.T) {
	t.Parallel()
	for _, release := range storedReleases {
		for _, name := range []string{"killed", "stopped", "restarted", "refused", "backup-dir", "backup-file", "killed-copy", "restarted-forced"} {
			if name == "refused" && release != "7bcf6c0" {
				continue
			}
			t.Run(release+"/"+name, func(t *testing.T) {
				t.Parallel()
				onFakeClock(t, func(t testing.TB) {
					dir := unpack(t, release)
					source, way, _ := strings.Cut(name, "-")
					answers := strings.Split(strings.TrimSpace(string(must(os.ReadFile(filepath.Join(dir, source+".answers"))))), "\n")
					age := time.Since(must(time.Parse(time.RFC3339, answers[0]))) - time.Minute
					cfg := member.Config{DataDir: filepath.Join(dir, name), CacheBytes: 4 << 20, Now: func() time.Time { return time.Now().Add(-age) }}
					switch way {
					case "file":
						cfg.DataDir = t.TempDir()
						ok(t, member.Restore(t.Context(), bytes.NewReader(must(os.ReadFile(filepath.Join(dir, name)))), cfg))
					case "copy":
						ok(t, member.CopyDir(t.Context(), filepath.Join(dir, source), cfg))
					case "forced":
						cfg.DataDir, cfg.ForceNewCluster = filepath.Join(dir, source), true
					}
					compareAnswers(t, cfg, answers[1:], name == "stopped")
					compareAnswers(t, cfg, answers[1:], false) // in the formats of this version
					if slices.Contains(storedReleases[2:], release) {
						compareV3(t, cfg, source == "restarted" || source == "backup")
					}
				})
			})
		}
	}
}

// compareAnswers runs a member until it has the current level, and compares its answers with the
// recorded ones. The remaining seconds of a TTL may differ, but not its end.
// Without fullCost, the logins use cheapPasswords.
func compareAnswers(t testing.TB, cfg member.Config, answers []string, fullCost bool) {
	m, err := member.Open(t.Context(), cfg)
	ok(t, err)
	defer func() { ok(t, m.Close(t.Context())) }()
	await(t, "the current level", func() bool { return m.Level() == kv.MaxLevel })
	var users kv.Store = cheapPasswords{m}
	if fullCost {
		users = m
	}
	authority := must(auth.Open(t.Context(), auth.Config{Store: users}))
	defer authority.Close()
	l := must(sockets.Listen(t.Context(), "127.0.0.1:0"))
	server := &http.Server{Handler: httpapi.New(httpapi.Config{Store: m, Auth: authority})}
	go server.Serve(l)
	defer server.Close()
	client := &http.Client{Timeout: time.Minute, Transport: memnet.Transport(t, nil)}
	get := func(user, path string) (int, string) {
		response := must(client.Get("http://" + user + l.Addr().String() + "/v2/" + path))
		defer response.Body.Close()
		return response.StatusCode, strings.TrimSpace(string(must(io.ReadAll(response.Body))))
	}
	ttl := regexp.MustCompile(`"ttl":-?\d+,`)
	for pair := range slices.Chunk(answers, 2) {
		if _, got := get("root:secret@", pair[0]); ttl.ReplaceAllString(got, "") != ttl.ReplaceAllString(pair[1], "") {
			t.Errorf("%s:\n got %s\nwant %s", pair[0], got, pair[1])
		}
	}
	for user, want := range map[string]int{"": 401, "app:wrong@": 401, "app:app@": 200} {
		if got, _ := get(user, "keys/first/plain"); got != want {
			t.Errorf("user %q gets status %d, want %d", user, got, want)
		}
	}
}

// compareV3 checks the v3 keys, to which the restart of the release has added one.
func compareV3(t testing.TB, cfg member.Config, restarted bool) {
	m := must(member.Open(t.Context(), cfg))
	defer func() { ok(t, m.Close(t.Context())) }()
	await(t, "a leader", func() bool { return m.Status().Leader != 0 })
	got, want := "", "first/color=blue 2 3 2; "
	if restarted {
		want += "second/color=blue 6 7 2; "
	}
	for _, k := range must(m.V3().Range(t.Context(), mvcc.Range{Span: mvcc.Span{Key: []byte("a"), End: []byte("z")}})).KeyValues {
		got += fmt.Sprintf("%s=%s %d %d %d; ", k.Key, k.Value, k.CreateRevision, k.ModRevision, k.Version)
	}
	if got != want {
		t.Errorf("got the v3 keys %q, want %q", got, want)
	}
}

func TestTheSnapshotOfEachReleaseRestores(t *testing.T) {
	t.Parallel()
	onFakeClock(t, func(t testing.TB) {
		for _, release := range storedReleases[2:] {
			cfg := member.Config{DataDir: t.TempDir()}
			ok(t, snapfile.Read(unpack(t, release)+"/snapshot.db", snapfile.Options{}, func(d mvcc.Dump) error { return member.RestoreV3(t.Context(), d, cfg) }))
			compareV3(t, cfg, true)
		}
	})
}

func await(t testing.TB, what string, done func() bool) {
	t.Helper()
	for start := time.Now(); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			t.Fatal("timeout waiting for", what)
		}
	}
}

func TestTheTTLsOfEachReleaseEnd(t *testing.T) {
	t.Parallel()
	onFakeClock(t, func(t testing.TB) {
		for _, release := range storedReleases {
			dir := unpack(t, release)
			recorded, _, _ := strings.Cut(string(must(os.ReadFile(dir+"/stopped.answers"))), "\n")
			later := must(time.Parse(time.RFC3339, recorded)).Add(90 * time.Minute)
			m := must(member.Open(t.Context(), member.Config{DataDir: dir + "/stopped", Now: func() time.Time { return later }}))
			await(t, "the end of a TTL of one hour", func() bool {
				_, err := m.Get(t.Context(), "/first/lease", kv.GetOptions{})
				return errors.Is(err, kv.ErrKeyNotFound)
			})
			_, err := m.Get(t.Context(), "/first/folder", kv.GetOptions{}) // it has two hours
			ok(t, errors.Join(err, m.Close(t.Context())))
		}
	})
}

func TestARefusalChangesNoFile(t *testing.T) {
	t.Parallel()
	appendEntry := func(format byte, rest ...byte) func(string) {
		return func(dir string) {
			log := must(seglog.Open(t.Context(), seglog.Config{Dir: dir + "/log"}))
			state := must(log.State())
			data := slices.Concat([]byte{format}, make([]byte, 8+8+1+8+8), rest)
			entry := raftstore.LogEntry{Index: state.Last + 1, Term: state.Hard.Term, Data: data}
			ok(t, errors.Join(log.Append(raftstore.LogGroup{Entries: []raftstore.LogEntry{entry}}, true), log.Close()))
		}
	}
	for want, change := range map[string]func(dir string){
		"commands have format 9": appendEntry(9),
		"has level 99":           appendEntry(3, 99, 0),
		"has an unknown command": appendEntry(2, 1, 1, 110),
		"the log has format 2":   func(dir string) { ok(t, os.WriteFile(dir+"/log/seglog", []byte("strake seglog 2\n"), 0o600)) },
	} {
		for _, name := range []string{"killed", "restarted"} {
			dir := filepath.Join(unpack(t, "7bcf6c0"), name)
			change(dir + "/member")
			before := hashFiles(t, dir)
			for _, force := range []bool{false, true} {
				_, err := member.Open(t.Context(), member.Config{DataDir: dir, ForceNewCluster: force})
				if !errors.Is(err, raftstore.ErrLevel) || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "later version") {
					t.Errorf("%s: got %v, want %q and the next step", name, err, want)
				}
			}
			if after := hashFiles(t, dir); after != before {
				t.Errorf("%s, %s: the files are\n%swant\n%s", name, want, after, before)
			}
		}
	}
}

func hashFiles(t *testing.T, dir string) (all string) {
	ok(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			all += fmt.Sprintf("%.4x %s\n", sha256.Sum256(must(os.ReadFile(path))), path)
		}
		return err
	}))
	return all
}

func TestTheRollbackWindowAndABackupKeepTheLevel(t *testing.T) {
	t.Parallel()
	onFakeClock(t, func(t testing.TB) {
		var passed atomic.Int64
		cfg := member.Config{
			DataDir: unpack(t, "5ace910") + "/stopped", HeartbeatInterval: 5 * time.Millisecond, ElectionTimeout: 50 * time.Millisecond,
			RollbackWindow: time.Hour, Now: func() time.Time { return time.Now().Add(time.Duration(passed.Load())) },
		}
		m := must(member.Open(t.Context(), cfg))
		defer m.Close(t.Context())
		time.Sleep(10 * cfg.ElectionTimeout)
		var backup bytes.Buffer
		ok(t, member.Backup(t.Context(), cfg.DataDir, t.TempDir(), &backup))
		if hold := friend.Of(m).Node().MemberLevels(t.Context())[0].Hold; m.Level() != 0 || !strings.Contains(hold, "may go back") || !strings.Contains(backup.String(), `{"format":1,`) {
			t.Errorf("level %d, hold %q: want level 0, a hold, and a backup of format 1", m.Level(), hold)
		}
		passed.Store(int64(time.Hour))
		await(t, "the current level", func() bool { return m.Level() == kv.MaxLevel })
	})
}

// trial is for cluster.Config.HoldLevel.
type trial struct{ passed atomic.Bool }

func (h *trial) HoldLevel() error {
	if h.passed.Load() {
		return nil
	}
	return errors.New("on trial")
}

func runMachine(t testing.TB, cfg cluster.Config, id *trust.Identity) *cluster.Node {
	node := must(cluster.New(cfg, id))
	var running sync.WaitGroup
	running.Go(func() { node.Run(t.Context()); node.Close() })
	t.Cleanup(running.Wait)
	await(t, "the store", func() bool { return node.Err() == nil })
	return node
}

func TestTheStateAndTheBackupOfAMachineOpenWhole(t *testing.T) {
	t.Parallel()
	for i := range 2 * len(storedReleases[1:]) {
		release, way := storedReleases[1+i/2], []string{"state", "backup"}[i%2]
		t.Run(release+"/"+way, func(t *testing.T) {
			onFakeClock(t, func(t testing.TB) {
				dir, ctx := unpack(t, release), t.Context()
				cfg := cluster.Config{Dir: dir + "/machine", ClientPort: 22379, PeerPort: 22380}
				id := must(trust.Load(cfg.Dir))
				if way == "backup" {
					cfg.Dir = t.TempDir()
					id = must(cluster.Restore(ctx, cfg, id.Self(), bytes.NewReader(must(os.ReadFile(dir+"/machine-backup"))), id.Secret(), cluster.RestoreSteps{}))
				}
				node := runMachine(t, cfg, id)
				await(t, "the current level", func() bool { return node.Member().Level() == kv.MaxLevel })
				reg := registry.New(node.Store(), registry.Config{SecretKey: id.Secret()})
				u := must(reg.Unit(ctx, "web.service"))
				got := fmt.Sprintf("%s, %s, %s", must(reg.Secret(ctx, "password")), u.DesiredState, u.File.Value("Service", "ExecStart"))
				if want := "hunter2, launched, /bin/sleep infinity"; got != want {
					t.Errorf("got %q, want %q", got, want)
				}
			})
		})
	}
}

func TestASpareHoldsTheLevelBack(t *testing.T) {
	t.Parallel()
	onFakeClock(t, func(t testing.TB) {
		var first, second trial
		cfg := cluster.Config{Dir: unpack(t, "5ace910") + "/machine", ClientPort: 22379, PeerPort: 22380, Interval: 200 * time.Millisecond, HoldLevel: first.HoldLevel}
		id, ctx := must(trust.Load(cfg.Dir)), t.Context()
		node := runMachine(t, cfg, id)
		must(node.Store().Set(ctx, "/_cluster/store/size", "1", kv.SetOptions{}))
		l := must(sockets.ListenTLS(ctx, "127.0.0.1:0", id.Server(tls.VerifyClientCertIfGiven)))
		defer l.Close()
		server := &http.Server{Handler: id.JoinHandler(node.Store()), BaseContext: sockets.BaseContext(ctx)}
		go server.Serve(l)
		cfg.Dir, cfg.HoldLevel = t.TempDir(), second.HoldLevel
		token := must(id.NewToken(ctx, node.Store(), time.Hour))
		spare := must(trust.Join(ctx, cfg.Dir, l.Addr().String(), token, trust.Machine{Name: "m2", ID: "m2", Addr: netip.MustParseAddr("127.23.79.3")}))
		wantHold := func(reason string) {
			time.Sleep(2 * time.Second) // the level could rise in this time
			await(t, reason, func() bool {
				level, err := node.Level(ctx)
				return err == nil && slices.Equal(level.Holds, []cluster.Hold{{Machine: spare.Self(), Reason: reason}}) && node.Member().Level() == 0
			})
		}
		first.passed.Store(true)
		wantHold("it runs an older version, or is out of reach")
		runMachine(t, cfg, spare)
		wantHold("on trial")
		second.passed.Store(true)
		await(t, "the current level", func() bool { return spare.Level() == kv.MaxLevel && node.Member().Level() == kv.MaxLevel })
	})
}
