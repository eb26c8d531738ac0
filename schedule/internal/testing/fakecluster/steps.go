package fakecluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/compose"
)

// This file has the steps, the questions and the sample files that the tests of several packages use.

const SecretKey = "a key with enough characters"

// RunDir is new with each boot.
func (w *World) RunDir(id string) string {
	return fmt.Sprint(w.Disk, "/", id, "-", w.Machines[id].booted.UnixNano())
}

// ActiveOn also sees a machine that is cut off.
func (w *World) ActiveOn(id string) (names []string) {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	for name, u := range w.Machines[id].Units {
		if u.IsActive() {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

func OnM1(name, more string) string {
	return "-- " + name + ".service --\n[Service]\nExecStart=/" + name + "\n[X-Fleet]\nPrefer=hostname=m1\n" + more + "\n"
}

// Project translates the services of the project shop. A label such as model.Fault=exit goes to [X-Model].
func (w *World) Project(services string) deploy.Folder {
	w.Helper()
	dir := w.TempDir()
	w.OK(os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte("name: shop\nservices:"+services), 0o644))
	p, err := compose.Load(w.Context(), dir, compose.Options{})
	w.OK(err)
	var text string
	for line := range strings.Lines(p.Quadlets()) {
		if setting, ok := strings.CutPrefix(line, "Label=model."); ok {
			line = "[X-Model]\n" + setting + "[Container]\n"
		}
		text += line
	}
	folder, err := deploy.Read(fstest.MapFS{"shop.quadlets": {Data: []byte(text)}})
	w.OK(err)
	folder.SetName("shop")
	return folder
}

// Up applies a project, and returns the error as a text.
func (w *World) Up(services string) string {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
	defer cancel()
	plan, err := deploy.NewPlan(ctx, w.Client, w.Project(services), deploy.PlanOptions{})
	if err == nil {
		err = plan.Apply(ctx, w.Client, deploy.WaitOptions{})
	}
	return fmt.Sprint(err)
}

// WantServices checks lines such as "db working 1", with the verdict and the number of starts.
func (w *World) WantServices(patterns ...string) {
	w.Helper()
	status, err := w.Client.Status(w.Context())
	w.OK(err)
	w.Mu.Lock()
	defer w.Mu.Unlock()
	for _, pattern := range patterns {
		service, _, _ := strings.Cut(pattern, " ")
		name := "shop-" + service + ".container"
		v := status.Units[name].Verdict
		w.Want(strings.TrimSpace(fmt.Sprintln(service, v.Kind, w.Starts[name], v.Code)), pattern)
	}
}

func (w *World) Reboot(id string) {
	w.PowerOff(id)
	w.PowerOn(id)
}

const MigratedShop = `
  db: {image: db:1, healthcheck: {test: ok}, labels: [model.Check=1, model.WarmUp=20s]}
  migrate: {image: migrate:1, labels: [model.RunTime=10s], depends_on: {db: {condition: service_healthy}}}
  app: {image: app:1, restart: always, depends_on: {migrate: {condition: service_completed_successfully}}}
  web: {image: web:1, restart: always, depends_on: [app]}
`

// AdviceFor returns the advice of the findings with a code.
func (w *World) AdviceFor(code record.FindingCode) (advice string) {
	o, err := w.Registry.Overview(w.Context())
	w.OK(err)
	for _, n := range o.Findings() {
		if n.Code == code {
			advice += n.Advice
		}
	}
	return advice
}

// Problems returns the text and the advice of each problem, after the cluster has had time to see it.
func (w *World) Problems() string {
	time.Sleep(2 * TTL)
	o, err := w.Registry.Overview(w.Context())
	w.OK(err)
	var lines []string
	for _, m := range o.Machines {
		o.Notices = append(o.Notices, m.Conditions.Findings(m.Name())...)
	}
	for _, n := range o.Findings() {
		if n.Problem {
			lines = append(lines, n.Message()+" | "+n.Advice)
		}
	}
	return strings.ReplaceAll(strings.Join(lines, "\n"), "\n  ", " ")
}

const (
	DB        = "db.container"
	DbOnM1    = "-- db.container --\n[Container]\nImage=db\nVolume=rows:/rows\nVolume=/srv/wal:/wal\n[X-Fleet]\nPrefer=hostname=m1\n"
	AppOfDB   = "-- app.service --\n[Unit]\nRequires=db.service\n[Service]\nExecStart=/app\n[X-Model]\nNeeds=db.container\n"
	IsMissing = "db.container: waits for its data on m1: volume rows is missing"
)

func (w *World) Locked(do func()) {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	do()
}

func (w *World) Count(dir string) int {
	ev, err := w.Store.Get(w.Context(), recordstore.DefaultPrefix+dir, kv.GetOptions{})
	if !errors.Is(err, kv.ErrKeyNotFound) {
		w.OK(err)
	}
	return len(ev.Node.Nodes)
}

const WebTemplate = "-- web@.container --\n[Container]\nImage=x\n"

// tickJob advances a unit with RunTime=. Its ExecCondition= and ExecStartPost= really run.
func (m *Model) tickJob(u *ModelUnit) {
	status := func(key string) int {
		cmd := exec.Command("sh", "-c", strings.TrimPrefix(cmp.Or(u.File.Value("Service", key), "true"), "+"))
		_ = cmd.Run()
		return cmd.ProcessState.ExitCode()
	}
	runTime, _ := time.ParseDuration(u.Get("RunTime")[0])
	switch {
	case u.Pending:
		switch u.Pending = false; status("ExecCondition") {
		case 0:
			m.Set(u, "activating", "start", "success")
			m.noteStart(m.ID, u)
		case 255:
			m.Set(u, "failed", "failed", "exit-code")
		default:
			m.Set(u, "inactive", "dead", "exec-condition")
		}
	case u.Active != "activating" || time.Since(u.Since) < runTime:
	case u.Fault() == "exit" || status("ExecStartPost") != 0:
		m.Set(u, "failed", "failed", "exit-code")
	default:
		m.Set(u, "inactive", "dead", "success")
		if m.OnSuccess != nil {
			m.OnSuccess(u)
		}
	}
}

func Job(runTime, more string) string {
	return OnM1("job", more+"\n[Service]\nType=oneshot\n[X-Model]\nRunTime="+runTime)
}

// CreateJob adds a job, and does not wait for its end.
func (w *World) CreateJob(text string, state record.State) {
	f, err := unit.Parse(Files(text)["job.service"].Data)
	w.OK(err)
	w.OK(w.Registry.CreateUnit(w.Context(), "job.service", f, state))
	time.Sleep(5 * time.Second)
}

// WantJob waits a minute. It then checks the verdict, the last run with its machine, and the number of runs.
func (w *World) WantJob(pattern string) {
	w.Helper()
	time.Sleep(time.Minute)
	status, err := w.Client.Status(w.Context())
	w.OK(err)
	s := status.Units["job.service"]
	_, runs, _ := strings.Cut(strings.TrimSuffix(w.CountStarts(), "]"), ":")
	w.Want(strings.Join([]string{string(s.Verdict.Kind), s.LastRun.Result, s.LastRun.Machine, runs}, " "), pattern)
}

type ControlFunc func(context.Context, *api.Client, []deploy.Selection, deploy.ControlOptions) error

// Control runs a function for one name, and returns its steps without the type of containers.
func (w *World) Control(do ControlFunc, name string) string {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
	defer cancel()
	s, err := deploy.NewResolver(w.Client, deploy.ResolverOptions{}).ResolveForChange(ctx, name)
	w.OK(err)
	var steps []string
	w.OK(do(ctx, w.Client, []deploy.Selection{s}, deploy.ControlOptions{Report: func(step string) { steps = append(steps, step) }}))
	return strings.ReplaceAll(strings.Join(steps, ", "), ".container", "")
}

// StoreAsBefore stores a file as an earlier release did: without defaults.
func (w *World) StoreAsBefore(name, text string, desired record.State) {
	f, err := unit.Parse([]byte(text))
	w.OK(err)
	w.OK(w.Registry.CreateUnit(w.Context(), name, f, desired))
}

func (w *World) StoredText(name string) string {
	u, err := w.Client.Unit(w.Context(), name)
	w.OK(err)
	f, err := u.File()
	w.OK(err)
	return f.String()
}

var (
	wholeCommand = regexp.MustCompile(`\b(fleetctl|strake|podman|tar) [^;,]*`)
	programsOnly = regexp.MustCompile(` --[a-z]|googleapi:`)
)

// Printed returns an error as fleetctl prints it. The test fails if an importer would see a flag.
func Printed(t *testing.T, err error) string {
	t.Helper()
	if programsOnly.MatchString(wholeCommand.ReplaceAllString(err.Error(), "")) {
		t.Errorf("got %q, want a text without the flags and the prefix of fleetctl", err)
	}
	return flagtext.Of(err)
}

func (w *World) OnDisk(name, text string) string {
	dir := filepath.Join(w.TempDir(), name)
	w.OK(os.CopyFS(dir, Files(text)))
	return dir
}

// SiteIn returns the service that gets the requests of a site, or the status with which the proxy answers itself.
func (w *World) SiteIn(services []record.Service, host string) string {
	table := traffic.New(services, nil, nil)
	if !slices.ContainsFunc(table.Services, func(s record.Service) bool { return s.Port == 443 }) && w.Where("ingress.service") != "" {
		return "no HTTPS"
	}
	i := slices.IndexFunc(table.Services, func(s record.Service) bool { return s.Host == host })
	if i < 0 {
		return "404"
	}
	backends := traffic.Backends(table.Services[i], "")
	if len(backends) == 0 || slices.ContainsFunc(backends, func(b record.Backend) bool { return !strings.Contains(w.Where(b.Unit), b.Machine) }) {
		return "503"
	}
	return table.Services[i].Owner
}

// FollowSite asks for a site five times a second, through a proxy that learns each change a second late. It returns a
// function that ends that, and tells each new answer of siteIn.
func (w *World) FollowSite(host string) (stop func() string) {
	ctx, cancel := context.WithCancel(w.Context())
	cache, err := w.Registry.Follow(ctx, recordstore.Scope{States: true})
	w.OK(err)
	var answers []string
	var asking sync.WaitGroup
	asking.Go(func() {
		for tables := [][]record.Service{}; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			tables = append(tables[max(0, len(tables)-5):], cache.Services())
			answers = append(answers, w.SiteIn(tables[0], host))
		}
	})
	return func() string {
		time.Sleep(TTL)
		cancel()
		asking.Wait()
		cache.Close()
		return strings.Join(slices.Compact(answers), " ")
	}
}

func (w *World) PlanFor(text string) (*deploy.Plan, error) {
	folder, err := deploy.Read(Files(text))
	w.OK(err)
	return deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{})
}

// PlanProject reads a new checkout of the project shop. A word with "--" is a flag, and the others are the shell.
func (w *World) PlanProject(text, commandLine string) (*deploy.Plan, error) {
	w.Helper()
	read, plan := appdir.Options{Invocation: &compose.Invocation{}}, deploy.PlanOptions{}
	for word := range strings.FieldsSeq(commandLine) {
		switch flag, value, _ := strings.Cut(word, "="); flag {
		case "--name":
			read.Name, plan.Application = value, value
		case "--env":
			read.Invocation.Env = append(read.Invocation.Env, value)
		case "--compose":
			read.Compose = new(true)
		case "--take-over":
			plan.TakeOver = true
		default:
			read.Invocation.Shell = append(read.Invocation.Shell, word)
		}
	}
	dir, err := appdir.Read(w.Context(), w.OnDisk("shop", "-- compose.yaml --\n"+text+"\n"), read)
	w.OK(err)
	return deploy.NewPlan(w.Context(), w.Client, dir.Folder, plan)
}

// WantProject applies a project. want is its secrets and changes, or a part of its error.
func (w *World) WantProject(text, commandLine, want string) {
	w.Helper()
	plan, err := w.PlanProject(text, commandLine)
	if err != nil {
		if !strings.Contains(Printed(w.T, err), want) || strings.HasPrefix(want, "[") {
			w.Fatalf("with %q, got the error %q, want %q", commandLine, err, want)
		}
		return
	}
	if got := fmt.Sprint(plan.Secrets, plan.Changes); got != want {
		w.Fatalf("with %q, got %s, want %s", commandLine, got, want)
	}
	w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
}

// Scale returns the warnings and the changes as lines.
func (w *World) Scale(args []string) (string, error) {
	ctx, cancel := context.WithTimeout(w.Context(), 10*time.Minute)
	defer cancel()
	var scales []deploy.Scale
	for _, arg := range args {
		s, err := deploy.ParseScale(arg)
		if err != nil {
			return "", err
		}
		scales = append(scales, s)
	}
	plan, err := deploy.NewScalePlan(ctx, w.Client, scales...)
	if err != nil {
		return "", err
	}
	return w.CarryOut(ctx, plan, nil)
}

func (w *World) ScaleSlowTemplate(count string) {
	_, err := w.Apply(Files("-- web@.service --\n[Service]\nExecStart=/bin/web\n[X-Model]\nStopTime=40s"), deploy.PlanOptions{})
	w.OK(err)
	_, err = w.Scale([]string{count})
	w.OK(err)
}

// Start does the steps of "fleetctl start".
func (w *World) Start(path string, startEmpty bool) error {
	uploaded, err := deploy.Upload(w.Context(), w.Client, path, deploy.UploadOptions{StartEmpty: startEmpty})
	if err != nil {
		return err
	}
	_, err = deploy.Launch(w.Context(), w.Client, []string{uploaded.Name})
	return cmp.Or(err, deploy.Wait(w.Context(), w.Client, []string{uploaded.Name}, deploy.WaitOptions{Timeout: time.Minute}))
}

func WebRunning(program string) string {
	return "-- web@.service --\n[Service]\nExecStart=" + program + "\n"
}

// Programs returns ExecStart= of stored units.
func (w *World) Programs(names ...string) string {
	w.Helper()
	var all []string
	for _, name := range names {
		u, err := w.Registry.Unit(w.Context(), name)
		w.OK(err)
		all = append(all, u.File.Value("Service", "ExecStart"))
	}
	return strings.Join(all, " ")
}

func (w *World) ScaleTo(count string) {
	w.Helper()
	_, err := w.Scale([]string{count})
	w.OK(err)
}

func (w *World) UndoRollouts(names ...string) error {
	w.Helper()
	begun, _, err := deploy.UndoRollouts(w.Context(), w.Client, names)
	w.OK(err)
	return deploy.WaitForRollouts(w.Context(), w.Client, begun, deploy.WaitOptions{})
}

func (w *World) Status() (out string) {
	o, err := w.Registry.Overview(w.Context())
	w.OK(err)
	volumes, err := w.Client.Volumes(w.Context())
	w.OK(err)
	w.Mu.Lock()
	defer w.Mu.Unlock()
	for _, u := range o.Units {
		out += fmt.Sprintf("= %s %s, starts: %d\n", u.Name, u.Verdict.On(u.Verdict.Machine), w.Starts[u.Name])
		if u.Rollout != nil && u.Rollout.State == record.RolloutFailed && u.Hash == u.Rollout.Old {
			out += "  has its old file\n"
		}
	}
	slices.SortFunc(volumes, func(a, b record.Volume) int { return strings.Compare(a.Name+" "+a.Machine, b.Name+" "+b.Machine) })
	for _, v := range volumes {
		if !v.Forgotten {
			out += fmt.Sprintln("= data", v.Name, "on", v.Where())
		}
	}
	for _, n := range o.Notices {
		out += fmt.Sprintf("= notice (problem %v): %s\n", n.Problem, n.Message())
	}
	return out
}

func (m *Model) conditions(context.Context) record.Conditions {
	m.Mu.Lock()
	defer m.Mu.Unlock()
	if m.ReadOnly[m.ID] {
		return record.Conditions{record.CannotContain: "the disk is read-only"}
	}
	return nil
}

func (w *World) Parse(s string) *unit.File { f, err := unit.Parse([]byte(s)); w.OK(err); return f }

func (w *World) Mark(id string, s schedule.MachineState) {
	w.OK(w.Registry.SetMachineState(w.Context(), id, s))
}

func (w *World) Limited() context.Context {
	ctx, cancel := context.WithTimeout(w.Context(), 5*time.Minute)
	w.Cleanup(cancel)
	return ctx
}

func (w *World) StartsOf(n string) int { w.Mu.Lock(); defer w.Mu.Unlock(); return w.Starts[n] }

func (w *World) AwaitPhase(p record.MovePhase) record.Move {
	cache, err := w.Registry.Follow(w.Context(), recordstore.Scope{})
	w.OK(err)
	defer cache.Close()
	for timeout := time.After(2 * time.Minute); ; {
		cache.TakeChanges()
		for _, m := range cache.Moves() {
			if m.Phase == p {
				return m
			}
		}
		select {
		case <-cache.Changed():
			time.Sleep(time.Millisecond) // the agents see the phase, too
		case <-timeout:
			w.Fatal("no move is ", p)
		}
	}
}

func (w *World) CutAll(cut bool) {
	for _, id := range []string{"m1", "m2", "m3"} {
		w.SetCut(id, cut)
	}
}

// Nightly returns a job of five minutes with its timer.
func Nightly(version, more string) string {
	const timer = "\n-- job.timer --\n[Timer]\nOnCalendar=daily\n[X-Model]\nLoads=job.service\n"
	return Job("5m", more+"\n[Service]\nEnvironment=VERSION="+version) + timer
}

// Elapse starts a job on m1 as its timer would.
func (w *World) Elapse(name string) {
	w.Locked(func() {
		u := w.Machines["m1"].Units[name]
		u.Pending = true
		u.LastStart = time.Now()
		u.Machine.Notify()
	})
	time.Sleep(5 * time.Second)
}

// ApplyAndTell returns how long a plan has taken, and the jobs that it has left to finish.
func (w *World) ApplyAndTell(text string, o deploy.PlanOptions) (took time.Duration, finishing []string) {
	w.Helper()
	folder, err := deploy.Read(Files(text))
	w.OK(err)
	folder.SetName("shop")
	plan, err := deploy.NewPlan(w.Context(), w.Client, folder, o)
	w.OK(err)
	ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
	defer cancel()
	begin := time.Now()
	w.OK(plan.Apply(ctx, w.Client, deploy.WaitOptions{Timeout: time.Minute, Report: func(e deploy.Event) {
		if e.Finishing != "" {
			finishing = append(finishing, e.Finishing)
		}
	}}))
	return time.Since(begin).Round(time.Minute), finishing
}

func (w *World) EnableHealing() {
	w.Heals = true
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
	time.Sleep(time.Second)
}

func (w *World) SetBroken(machine string, broken bool) {
	w.Mu.Lock()
	defer w.Mu.Unlock()
	w.Broken[machine] = broken
}

func (w *World) Deploy(text string) {
	w.Helper()
	_, err := w.Apply(Files(text), deploy.PlanOptions{})
	w.OK(err)
}

// Want matches a value with a regular expression.
func (w *World) Want(got any, pattern string) {
	w.Helper()
	if err, ok := got.(error); ok {
		got = Printed(w.T, err)
	}
	if !regexp.MustCompile("(?s)^(" + pattern + ")$").MatchString(fmt.Sprint(got)) {
		w.Errorf("got %q, want a match of %q", fmt.Sprint(got), pattern)
	}
}

func (w *World) Notices() (all []string) {
	o, err := w.Registry.Overview(w.Context())
	w.OK(err)
	for _, n := range o.Notices {
		all = append(all, n.Message())
	}
	return all
}

const (
	WebUnit    = "shop-web.container"
	WebStandIn = "shop-web@stand-in.container"
)

func (w *World) RollBack(o deploy.RollbackOptions) error {
	plan, err := deploy.NewRollbackPlan(w.Context(), w.Client, "shop", o)
	if err != nil {
		return err
	}
	return plan.Apply(w.Limited(), w.Client, deploy.WaitOptions{})
}

// Releases returns a text such as "1 apply succeeded, 2 apply failed".
func (w *World) Releases() string {
	w.Helper()
	all, err := w.Client.Releases(w.Context(), "shop")
	w.OK(err)
	var parts []string
	for _, r := range all {
		parts = append(parts, fmt.Sprint(r.Number, " ", r.Cause, " ", r.State))
	}
	return strings.Join(parts, ", ")
}

// ServedWeb returns a folder with instances of a template.
func ServedWeb(instances int, more string) string {
	text := ""
	for i := range instances {
		text += fmt.Sprintf("-- web@%d.service --\n[Service]\nExecStart=/web\n[X-Model]\nStateless=yes\n[X-Fleet]\nPrefer=hostname=m1\nExpose=192.0.2.10:80\n%s\n", i+1, more)
	}
	return text
}

const GuardedDB = "-- db.service --\n[Service]\nExecStart=/db\n[X-Model]\nStopTime=25s\n[X-Fleet]\nPrefer=hostname=m1\nAtMostOnce=yes\n"

// clusterLevel is a level that a test can raise.
type clusterLevel struct{ atomic.Int64 }

func (l *clusterLevel) Level() int { return int(l.Load()) }

// GuardData gives the world the rules of strake instead of those of fleetd.
func (w *World) GuardData() *clusterLevel {
	l := &clusterLevel{}
	l.Store(kv.MaxLevel)
	w.guarded = l
	w.Registry = recordstore.New(w.Store, recordstore.Config{SecretKey: SecretKey, GuardData: true, Level: l})
	server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.Registry), Backend: backend.Sources{Images: w, Findings: Unreachable{w.Registry}}})
	w.OK(err)
	listener := NewPipes(w.Context())
	go server.Serve(w.Context(), listener)
	w.Client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial})
	w.OK(err)
	w.Cleanup(w.Client.Close)
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
	time.Sleep(TTL)
	return l
}

// Unreachable has the finding of strake for each machine that is down.
type Unreachable struct{ Registry *recordstore.Registry }

func (u Unreachable) Findings(ctx context.Context) (all []record.Finding, _ error) {
	names, err := u.Registry.Names(ctx)
	for _, m := range names {
		if m.Down {
			all = append(all, record.Finding{Code: code.MachineUnreachable, Subject: m.Name, Machine: m.Name, Problem: true})
		}
	}
	return all, err
}

// Records returns a text such as "[/var/lib/ledger on m1]".
func (w *World) Records() string {
	volumes, err := w.Registry.Volumes(w.Context())
	w.OK(err)
	var all []string
	for _, v := range volumes {
		if !v.Forgotten {
			all = append(all, v.Name+" on "+v.Where())
		}
	}
	slices.Sort(all)
	return fmt.Sprint(all)
}

// EmptyAndReopen drains a machine as the automatic reboot does, and returns where a unit works meanwhile.
func (w *World) EmptyAndReopen(machine, name string) string {
	w.OK(w.Client.Drain(w.Context(), machine))
	during := w.Where(name)
	w.OK(w.Client.Undrain(w.Context(), machine))
	return during
}

const KeepsState = "ExecStart=/ledger\nStateDirectory=ledger"

func ApplyFolder(ctx context.Context, c *api.Client, folder deploy.Folder) error {
	plan, err := deploy.NewPlan(ctx, c, folder, deploy.PlanOptions{Prune: true})
	if err != nil {
		return err
	}
	return plan.Apply(ctx, c, deploy.WaitOptions{})
}
