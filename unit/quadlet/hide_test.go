//go:build linux

package quadlet

import (
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/strakeproject/strake/unit"
)

func TestAServiceShowsNoValue(t *testing.T) {
	for _, c := range []struct{ service, want string }{
		{
			`ExecStart=podman run --rm --env A=1 --env-file /user --label "a=b c" -e A=2 --hostname=a%H app --env B=$$3 $MORE`,
			`ExecStart=podman run --rm --env-file ${STRAKE_3} --env-file=${STRAKE_4} --label-file=${STRAKE_5} --hostname=${STRAKE_6}%H ${STRAKE_7} --env ${STRAKE_8} $MORE
EnvironmentFile=/d/arguments
1: A=2
2: a=b c
arguments: STRAKE_3="/user"
STRAKE_4="/d/1"
STRAKE_5="/d/2"
STRAKE_6="a"
STRAKE_7="app"
STRAKE_8="B=\$3"`,
		},
		{
			"Environment=A=1 B=%n\nEnvironmentFile=/user\n" + `ExecStop=-podman exec "--env=a.b=1\n\"" --env C=%H${A} --env HOME=${A} app`,
			`ExecStop=-/usr/bin/env "-Sa.b=$${STRAKE_1}\\_C=$${STRAKE_2}$${A}" podman exec --env ${STRAKE_3}${A} --env=${STRAKE_4} --env=${STRAKE_5} ${STRAKE_6}
Environment=STRAKE_2=%H
Environment=B=%n
EnvironmentFile=/d/arguments
EnvironmentFile=/user
arguments: A="1"
STRAKE_1="1
\""
STRAKE_3="HOME="
STRAKE_4="a.b"
STRAKE_5="C"
STRAKE_6="app"`,
		},
		{
			"ExecStart=podman volume create --label a=b --opt o=password=1",
			`ExecStart=podman volume create --label ${STRAKE_1} --opt ${STRAKE_2}
EnvironmentFile=/d/arguments
arguments: STRAKE_1="a=b"
STRAKE_2="o=password=1"`,
		},
		{"ExecStart=podman run a ; podman run b", "ExecStart=podman run a ; podman run b"},
		{"ExecStart=:podman run $a", "ExecStart=:podman run $a"},
		{"ExecStart=/bin/app run a", "ExecStart=/bin/app run a"},
	} {
		f, err := unit.Parse([]byte("[Service]\n" + c.service + "\n"))
		if err != nil {
			t.Fatal(err)
		}
		hidden, files, err := hideValues(f, "/d")
		if err != nil {
			t.Fatal(err)
		}
		got := strings.TrimPrefix(hidden.String(), "[Service]\n")
		for _, name := range slices.Sorted(maps.Keys(files)) {
			got += name + ": " + files[name].text
		}
		if got != c.want+"\n" {
			t.Errorf("%s\ngot\n%swant\n%s", c.service, got, c.want)
		}
	}
}

func TestACommandGetsItsVariablesWithoutShowingThem(t *testing.T) {
	const value = "s3cret $HOME `a` \"b\" 'c' \\\n"
	r := Runner{cfg: Config{Dir: t.TempDir()}}
	launcher, flags, err := r.hideInCommand([]string{"A=" + value, "TERM=xterm"})
	if err != nil || !slices.Equal(flags, []string{"--env=A", "--env=TERM=xterm"}) {
		t.Fatalf("got the flags %q and %v", flags, err)
	}
	out, err := exec.Command(launcher[0], launcher[1], "sh", "-c", `printf %s "$A"; ls -A "$0"`, r.cfg.Dir).Output()
	if string(out) != value || err != nil {
		t.Errorf("got %q and %v, want %q and no file", out, err, value)
	}
}

func FuzzATextSurvivesAsAWord(f *testing.F) {
	for _, text := range []string{"a", "$A ${B} %H %%", "a\nb\\ \"c\" 'd' é\u0085", `\x "a`, "${", "\xff"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		for _, w := range splitWords(text) { // it must end, and must not panic
			piecesOf(w.text)
		}
		if text == "" || text == ";" || !fitsVariable(text) {
			return
		}
		words := splitWords(plainWord(text).raw)
		if len(words) != 1 || !slices.Equal(piecesOf(words[0].text), []piece{{text: text}}) {
			t.Errorf("%q has become %+v", text, words)
		}
	})
}
