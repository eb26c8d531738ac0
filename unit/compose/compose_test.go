package compose_test

import (
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
	"github.com/strakeproject/strake/unit/compose"
)

var update = flag.Bool("update", false, "rewrite the results in testdata")

func write(t testing.TB, files ...string) (dir string) {
	t.Helper()
	dir = filepath.Join(t.TempDir(), "shop")
	for pair := range slices.Chunk(files, 2) {
		name := filepath.Join(dir, pair[0])
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(pair[1]), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func hashes(t *testing.T, dir fs.FS) (all []string) {
	t.Helper()
	entries, skipped, err := bundle.ReadFolder(dir)
	if err != nil || skipped != nil {
		t.Fatalf("got the error %v, and skipped %v", err, skipped)
	}
	for _, e := range entries {
		all = append(all, e.Name+" "+e.File.Hash().Short())
	}
	return all
}

// Each archive has folders. The file RESULT ends a folder, and has its warnings, and its error or its Quadlet files.
func TestFoldersAreTranslated(t *testing.T) {
	t.Setenv("FROM_SHELL", "the shell")
	names, _ := filepath.Glob("testdata/*.txtar")
	for _, name := range names {
		archive, err := txtar.ParseFile(name)
		if err != nil {
			t.Fatal(err)
		}
		var files []string
		for i, f := range archive.Files {
			if f.Name != "RESULT" {
				files = append(files, f.Name, string(f.Data))
				continue
			}
			got := translate(t, write(t, files...))
			if archive.Files[i].Data = []byte(got); got != string(f.Data) && !*update {
				t.Errorf("%s: %q gives\n%s\nwant\n%s", name, files, got, f.Data)
			}
			files = nil
		}
		if *update {
			if err := os.WriteFile(name, txtar.Format(archive), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// translate also checks that the printed files give the same units in place of the Compose file.
func translate(t *testing.T, dir string) (result string) {
	p, err := compose.Load(t.Context(), dir, compose.Options{})
	if err != nil {
		return fmt.Sprintln(err)
	}
	for _, w := range p.Warnings {
		result += "WARNING: " + w + "\n"
	}
	want := hashes(t, p.FS())
	if err := os.WriteFile(filepath.Join(dir, "all.quadlets"), []byte(p.Quadlets()), 0o644); err != nil {
		t.Fatal(err)
	}
	if got := hashes(t, os.DirFS(dir)); !slices.Equal(got, want) || got == nil {
		t.Errorf("the printed files give the units %v, want %v", got, want)
	}
	return result + p.Quadlets()
}

func TestAMissingFolderIsLikeAnEmptyOne(t *testing.T) {
	dir := write(t, "compose.yaml", "services: {db: {image: db, volumes: [./a/data:/data]}}")
	p, err := compose.Load(t.Context(), dir, compose.Options{Name: "other"})
	if err != nil {
		t.Fatal(err)
	}
	want := hashes(t, p.FS())
	if err := errors.Join(os.MkdirAll(dir+"/a/data", 0o755), os.Chmod(dir+"/a/data", 0o755)); err != nil {
		t.Fatal(err)
	}
	if got := hashes(t, p.FS()); !slices.Equal(got, want) || !strings.HasPrefix(got[0], "other-db.container ") {
		t.Errorf("got %v with the folder, and %v without it", got, want)
	}
}

func TestNoLinkLeadsOutOfTheFolder(t *testing.T) {
	outside := filepath.Join(write(t, "private", "KEY=secret\n"), "private")
	for link, text := range map[string]string{
		".env":         "services: {db: {image: db}}",
		"db.env":       "services: {db: {image: db, env_file: db.env}}",
		"base.yaml":    "services: {db: {extends: {file: base.yaml, service: db}}}",
		"sub/.env":     "include: [sub/compose.yaml]",
		"sub/more.env": "include: [{path: sub/compose.yaml, env_file: sub/more.env}]",
		"sub/db.env":   "include: [sub/compose.yaml]",
	} {
		dir := write(t, "compose.yaml", text, "sub/compose.yaml", "services: {db: {image: db, env_file: db.env}}")
		if err := os.Symlink(outside, filepath.Join(dir, link)); err != nil {
			t.Skip(err)
		}
		if _, err := compose.Load(t.Context(), dir, compose.Options{}); err == nil || !strings.Contains(err.Error(), link+" is a link to") {
			t.Errorf("with a link at %s, got the error %v", link, err)
		}
	}
}

func TestLaterMessagesNameTheService(t *testing.T) {
	dir := write(t, "compose.yaml", "services:\n  db:\n    image: db\n    volumes:\n      - rows:/rows\n      - ./data:/data\nvolumes: {rows: }\n",
		"data/large", strings.Repeat("x", 2<<20))
	p, err := compose.Load(t.Context(), dir, compose.Options{})
	if err != nil {
		t.Fatal(err)
	}
	_, _, err = bundle.ReadFolder(p.FS())
	for text, want := range map[string]string{
		fmt.Sprint(err): "compose.yaml: line 6: service db: volumes: Volume=./data:/data: the files of shop-db.container are larger than 1048576 bytes: " +
			"move the files away, and bring them in with fleetctl volume import --new before you apply the folder; see docs/compose-reference.md",
		"unit shop-db.container has failed":         "unit shop-db.container (compose.yaml: line 2: service db) has failed",
		"shop_rows.volume: it exists":               "compose.yaml: line 7: volume rows: it exists",
		"own.container: line 3: shop-db.container ": "own.container: line 3: shop-db.container ",
	} {
		if got := p.Explain(text); got != want {
			t.Errorf("%q gives\n%q, want\n%q", text, got, want)
		}
	}
}

// No value adds a line to the generated file, or makes it invalid.
func FuzzAValueStaysText(f *testing.F) {
	for _, value := range []string{"a\n[Service]\nExecStartPre=x", `tail\`, `"`, "\n---\n", " ", "%h$x", "\x1b[2J"} {
		f.Add(value)
	}
	f.Fuzz(func(t *testing.T, value string) {
		for _, keys := range []string{
			"command: [V], entrypoint: [V], environment: {A: V}, labels: {V: a}, healthcheck: {test: V}",
			"user: V", "working_dir: V", "volumes: [{type: volume, target: V}]", "x-fleet: {Host: V}", "networks: {default: {aliases: [V]}}",
		} {
			text := "services: {db: {image: db, " + strings.ReplaceAll(keys, "V", fmt.Sprintf("%+q", strings.ReplaceAll(value, "$", "$$"))) + "}}"
			p, err := compose.Load(t.Context(), write(t, "compose.yaml", text), compose.Options{})
			if err != nil {
				continue
			}
			entries, _, err := bundle.ReadFolder(p.FS())
			if err != nil || len(entries) != 1 || entries[0].File.Value("Service", "ExecStartPre") != "" || entries[0].File.Value("Install", "WantedBy") == "" {
				t.Errorf("%s gives the error %v for\n%s", text, err, p.Quadlets())
			}
		}
	})
}

// keysOfPodman4 are the keys in podman-systemd.unit(5) of Podman 4.8.1 that work as in later versions. It takes only
// the last Ulimit=, and knows no Notify=healthy.
var keysOfPodman4 = map[string]string{
	"Container": `AddCapability ContainerName DNS DNSOption DNSSearch DropCapability Environment Exec ExposeHostPort HealthCmd HealthInterval
		HealthRetries HealthStartPeriod HealthStartupCmd HealthStartupInterval HealthStartupTimeout HealthTimeout HostName Image Label
		LogDriver Network NoNewPrivileges PidsLimit PodmanArgs PublishPort Pull ReadOnly RunInit Secret ShmSize Sysctl Timezone Tmpfs
		User Volume WorkingDir`,
	"Network": "Driver Gateway IPAMDriver IPRange IPv6 Internal Label NetworkName Options Subnet",
	"Volume":  "Device Driver Label Options PodmanArgs Type VolumeName",
}

func TestTheResultsNeedOnlyPodman4(t *testing.T) {
	text, err := os.ReadFile("testdata/keys.txtar")
	stacks, errStacks := os.ReadFile("testdata/stack.txtar")
	if err := errors.Join(err, errStacks); err != nil {
		t.Fatal(err)
	}
	section, checked := "", 0
	for line := range strings.Lines(string(text) + string(stacks)) {
		line = strings.TrimSpace(line)
		key, value, isSetting := strings.Cut(line, "=")
		switch {
		case line == "" || strings.HasPrefix(line, "[") || strings.HasPrefix(line, "--"):
			section = strings.Trim(line, "[]")
		case isSetting && keysOfPodman4[section] != "":
			checked++
			namesContainer := key == "Network" && strings.HasSuffix(value, ".container")
			if !slices.Contains(strings.Fields(keysOfPodman4[section]), key) || namesContainer {
				t.Errorf("Podman 4.9 does not know %s in [%s]", line, section)
			}
		}
	}
	if checked == 0 {
		t.Error("found no settings")
	}
}

func TestAServiceIsTiedToTheOneWhoseNetworkItUses(t *testing.T) {
	dir := write(t, "compose.yaml", "services: {vpn: {image: vpn, container_name: tunnel}, app: {image: app, network_mode: 'service:vpn', depends_on: [vpn]}}")
	p, err := compose.Load(t.Context(), dir, compose.Options{})
	if err != nil {
		t.Fatal(err)
	}
	entries, _, err := bundle.ReadFolder(p.FS())
	if err != nil || len(entries) != 2 {
		t.Fatalf("got %d units and the error %v", len(entries), err)
	}
	app := unit.ProfileOf(entries[0].Name, entries[0].File)
	vpn := unit.ProfileOf(entries[1].Name, entries[1].File)
	for _, key := range []string{"Network", "Requires"} {
		if !slices.ContainsFunc(app.Needs, func(l unit.Link) bool { return l.Key == key && slices.Contains(vpn.Names, l.Name) }) {
			t.Errorf("got the needs %v, want %s= with one of %v", app.Needs, key, vpn.Names)
		}
	}
}

func TestAWrongScheduleNamesTheLineOfTheService(t *testing.T) {
	dir := write(t, "compose.yaml", "services:\n  report:\n    image: report\n    x-fleet:\n      Schedule: 0 25 * * *\n")
	p, err := compose.Load(t.Context(), dir, compose.Options{})
	if err != nil {
		t.Fatal(err)
	}
	_, _, err = bundle.ReadFolder(p.FS())
	const want = `compose.yaml: line 5: service report: x-fleet.Schedule: Schedule "0 25 * * *": the hour is "25", and must be from 0 to 23`
	if got := p.Explain(fmt.Sprint(err)); got != want || !p.Has("shop-report.timer") {
		t.Errorf("got\n%s, want\n%s", got, want)
	}
}

func TestALargeMountIsNotBlamedOnTheBuild(t *testing.T) {
	for mounts, want := range map[string]string{
		"[.:/app, /app/cache]":   "the image of build usually has these files, so remove this mount, or write volumes: !reset [] in an override file",
		"[.:/app, /srv/a:/data]": "list the other ones after volumes: !override",
		"[./src:/app]":           "if they are data, move the files away",
	} {
		text := "services:\n  web:\n    build: .\n    volumes: " + mounts + "\n"
		p, err := compose.Load(t.Context(), write(t, "compose.yaml", text, "Dockerfile", "FROM a\n", "src/large", strings.Repeat("x", 2<<20)), compose.Options{})
		if err != nil {
			t.Fatal(err)
		}
		_, _, err = bundle.ReadFolder(p.FS())
		if got := p.Explain(fmt.Sprint(err)); !strings.HasPrefix(got, "compose.yaml: line 4: service web: volumes: ") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want line 4 and %q", mounts, got, want)
		}
	}
}

func TestOnlyANameInUseGetsAWarningAboutItsDot(t *testing.T) {
	const text = `services:
  web: {image: web, networks: {default: {aliases: [www.shop]}}}
  db: {image: db}
  monitor: {image: monitor, environment: ["DB=db.shop_default:5432", OTHER=tasks.db2], volumes: ["./targets:/targets:ro"]}
networks: {default: {driver: overlay}}`
	p, err := compose.Load(t.Context(), write(t, "compose.yaml", text, "targets", "- tasks.web\n"), compose.Options{})
	if err != nil {
		t.Fatal(err)
	}
	entries, _, err := bundle.ReadFolder(p.FS())
	var got []string
	for _, e := range entries {
		for _, w := range e.Sources[0].Warnings {
			name, _, _ := strings.Cut(strings.TrimPrefix(w.Text, "some containers cannot look up "), ",")
			got = append(got, name)
		}
	}
	if want := []string{"db.shop_default", "www.shop", "tasks.web"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got the warnings %q and the error %v, want %q", got, err, want)
	}
}

func TestTheStagingFileOfTheShopSharesNothingWithIt(t *testing.T) {
	dir := t.TempDir()
	copied := os.CopyFS(dir, os.DirFS("../../examples/shop"))
	if err := errors.Join(copied, os.WriteFile(dir+"/db-password.txt", []byte("one"), 0o600), os.WriteFile(dir+"/staging-password.txt", []byte("other"), 0o600)); err != nil {
		t.Fatal(err)
	}
	files := []string{dir + "/compose.yaml", dir + "/compose.staging.yaml"}
	project, err := compose.Load(t.Context(), "", compose.Options{Invocation: &compose.Invocation{Files: files, Env: []string{"SITE=test.example.com"}}})
	if err != nil || len(project.Warnings) != 1 { // about compose.override.yaml
		t.Fatalf("got %v, or other warnings: %+v", err, project)
	}
	entries, _, err := bundle.ReadFolder(project.FS())
	text := fmt.Sprint(err)
	for _, e := range entries {
		text += e.File.String()
	}
	for part, want := range map[string]bool{
		"Host=test.example.com:8000": true, "staging_data": true, "staging_db-password": true, "alter role shop password": true,
		"PublishPort=": false, "shop_": false, "shop.example.com": false,
	} {
		if strings.Contains(text, part) != want {
			t.Errorf("%q: want %v in\n%s", part, want, text)
		}
	}
}
