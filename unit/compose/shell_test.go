package compose_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/unit/bundle"
	"github.com/strakeproject/strake/unit/compose"
)

func wantLines(t *testing.T, got string, lines ...string) {
	t.Helper()
	for _, line := range lines {
		if !strings.Contains(got+"\n", line+"\n") {
			t.Errorf("want %q in\n%s", line, got)
		}
	}
}

func TestTheShellWinsOverEnv(t *testing.T) {
	dir := write(t, "main.yml", `
include: [sub/compose.yaml]
services:
  web:
    image: web:${TAG:-latest}
    profiles: [front]
    environment: [TOKEN, UNSET, "BOTH=$BOTH", "FORCED=$FORCED", "GIVEN=$GIVEN", "URL=$URL", "LEVEL=$LEVEL"]
    env_file: ${PWD}/web.env
    volumes: ["~/a:/a", "${HOME}/b:/b", "${PWD}/c:/c"]
  app:
    build: {context: ., dockerfile_inline: FROM scratch, args: [VERSION]}
    environment: {MAPPED: , UNUSED: own}
`, ".env", "BOTH=file\nFORCED=file\nGIVEN=file\nURL=http://$HOST/$BOTH\nLEVEL=${LEVEL:-info}\n", "web.env", "BARE\nLONG=a${PART}\n",
		"sub/compose.yaml", "services: {sub: {image: 'sub:$OWN'}}", "sub/.env", "OWN=file")
	shell := strings.Fields(`TAG=v2 TOKEN=t BOTH=shell FORCED=shell HOST=h LEVEL=debug BARE=b PART=p HOME=/home/ann PWD=/elsewhere VERSION=7
		MAPPED=m GIVEN=shell UNUSED=shell OWN=shell COMPOSE_PROFILES=front COMPOSE_FILE=main.yml`)
	p, err := compose.Load(t.Context(), dir, compose.Options{Invocation: &compose.Invocation{Shell: shell, Env: []string{"FORCED", "GIVEN=a=b"}}})
	if err != nil {
		t.Fatal(err)
	}
	wantLines(t, p.Quadlets(), "/web:v2", "=TOKEN=t", "=BOTH=shell", "=FORCED=shell", "=GIVEN=a=b", "=URL=http://h/shell", "=LEVEL=debug", "=BARE=b", "=LONG=ap",
		"=/home/ann/a:/a", "=/home/ann/b:/b", "=./c:/c", "--build-arg=VERSION=7", "=MAPPED=m", "=UNUSED=own", "/sub:shell")
	if got, want := fmt.Sprint(p.FromShell), "[BARE BOTH COMPOSE_FILE COMPOSE_PROFILES HOME HOST LEVEL MAPPED OWN PART PWD TAG TOKEN VERSION]"; got != want {
		t.Errorf("got the names %s, want %s", got, want)
	}
	if p.Warnings != nil {
		t.Errorf("got the warnings %s, want none", p.Warnings)
	}
}

func TestNamedFilesGiveTheFolderAndTheName(t *testing.T) {
	dir := write(t, "a/base.yml", "services: {web: {image: 'web:$TAG'}}", "a/.env", "TAG=a", "a/compose.override.yaml", "services: {no: {image: no}}",
		"b/more.yml", "services: {web: {user: ann}}", "b/.env", "TAG=b")
	files := []string{filepath.Join(dir, "a/base.yml"), filepath.Join(dir, "b/more.yml")}
	for folder, name := range map[string]string{"": "a", filepath.Join(dir, "b"): "b"} {
		p, err := compose.Load(t.Context(), folder, compose.Options{Invocation: &compose.Invocation{Files: files}})
		if err != nil {
			t.Fatal(err)
		}
		wantLines(t, p.Quadlets(), "# FileName="+name+"-web", "/web:"+name, "User=ann")
		if p.Has(name + "-no.container") {
			t.Error("the override file counts, although it is not named")
		}
	}
}

func TestAnInlineConfigTravelsWithTheUnit(t *testing.T) {
	dir := write(t, "compose.yaml", `
services: {web: {image: web, configs: [{source: c, uid: "7", mode: 0440}]}}
configs: {c: {content: "a\\\n[Unit] \"ü\" $$x 5%\n\n end "}}`)
	p, err := compose.Load(t.Context(), dir, compose.Options{})
	if err != nil {
		t.Fatal(err)
	}
	entries, _, err := bundle.ReadFolder(p.FS())
	if err != nil {
		t.Fatal(err)
	}
	main, files := entries[0].File.SplitFiles()
	if got, want := files[".compose-configs/1-c"], "a\\\n[Unit] \"ü\" $x 5%\n\n end "; got != want {
		t.Errorf("got the text %q, want %q", got, want)
	}
	wantLines(t, main.String(), `File=".compose-configs/1-c" 440 7:0`, "Volume=./.compose-configs/1-c:/c:ro")
}

func TestExtremeYAMLIsRefusedInEachFile(t *testing.T) {
	deep := "services: {}\nx-a: " + strings.Repeat("[", 9000) + strings.Repeat("]", 9000)
	_, err := compose.Load(t.Context(), write(t, "compose.yaml", "include: [deep.yaml]", "deep.yaml", deep), compose.Options{})
	wantLines(t, fmt.Sprint(err), "compose.yaml: line 1: deep.yaml: line 2: the YAML is nested more than 100 levels deep")
}

func TestAnInvisibleMistakeIsNamed(t *testing.T) {
	for want, files := range map[string][]string{
		"line 2 is indented with a tab, and YAML needs spaces":                     {"compose.yaml", "services:\n\tweb: {image: web}"},
		"line 3 has a no-break space, as text from a web page can":                 {"compose.yaml", "services:\n  web:\n    image:\u00a0web\n    user: ann"},
		".env: line 1: the lines end with CR alone: save the file with LF or CRLF": {"compose.yaml", "services: {web: {image: web}}", ".env", "A=1\rB=2\r"},
	} {
		_, err := compose.Load(t.Context(), write(t, files...), compose.Options{})
		wantLines(t, fmt.Sprint(err), want)
	}
}

func TestOnlyTheUserCanNameAnEnvFileOutsideTheFolder(t *testing.T) {
	top := write(t, "shared.env", "TAG=shared", "other.env", "TAG=other",
		"app/compose.yaml", "services: {web: {image: 'web:$TAG', env_file: [.env, ../shared.env]}}")
	dir := filepath.Join(top, "app")
	if err := os.Symlink("../shared.env", filepath.Join(dir, ".env")); err != nil {
		t.Fatal(err)
	}
	load := func(file string) (*compose.Project, error) {
		return compose.Load(t.Context(), dir, compose.Options{Invocation: &compose.Invocation{EnvFile: file}})
	}
	for file, want := range map[string]string{
		"":                              "which is outside the folder: to allow that file, name it with --env-file",
		filepath.Join(top, "other.env"): "env_file: .env is a link to ../shared.env",
		filepath.Join(top, "no.env"):    "--env-file: stat ",
	} {
		if _, err := load(file); err == nil || !strings.Contains(flagtext.Of(err), want) || strings.Contains(err.Error(), "--") {
			t.Errorf("with %q: got %v, want %s", file, err, want)
		}
	}
	p, err := load(filepath.Join(top, "shared.env"))
	if err != nil {
		t.Fatal(err)
	}
	wantLines(t, p.Quadlets(), "/web:shared", "=TAG=shared")
}
