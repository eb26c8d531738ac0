package buildcontext_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/strakeproject/strake/internal/container/buildcontext"
)

var someFiles = fstest.MapFS{"go.mod": {}, "app/main.go": {}, "app/[id]": {}}

// mended has Dockerfiles with their results. An empty result means that the file stays as it is.
var mended = []struct{ name, flags, text, want string }{
	{
		name: "a file without a difference",
		text: "\ufeff# syntax=docker/dockerfile:1\r\nfrom a AS b\r\n\r\nRUN echo \"a   b\" \\\r\n # note\r\n  --link\r\nCOPY go.* /app/* ./\r\nVOLUME /data\r\n# end",
	},
	{
		name: "the lines of a here-document are no instructions",
		text: "FROM a\nRUN cat <<EOF\nCOPY --link a b\nVOLUME /data\nEOF\nRUN true\n",
	},
	{name: "a base that only Podman can compute", text: "ARG GPU=1\nFROM a AS base\nARG V\nFROM base${GPU:+-gpu}\nFROM base$TARGETOS\n"},
	{name: "a name like a pattern, and a missing folder", text: "FROM a\nCOPY app/[id] /\nCOPY none/* /\n"},
	{name: "another escape character", text: "# escape=`\nFROM a\nCOPY --link a b\n"},
	{
		name: "a stage inherits the arguments of its base",
		text: "FROM a AS base\nARG V=7\nFROM base AS mid\nARG W=\"a b\"\nFROM mid\nRUN echo $V\nFROM other\n",
		want: "FROM a AS base\nARG V=7\nFROM base AS mid\nARG V=7\nARG W=\"a b\"\nFROM mid\nARG V=7\nARG W=\"a b\"\nRUN echo $V\nFROM other\n",
	},
	{
		name:  "a base from variables",
		flags: "--build-arg=KIND=slim",
		text:  "ARG KIND=full\nFROM a AS slim-arm64\nARG V=7\nFROM ${KIND}-$TARGETARCH\n",
		want:  "ARG KIND=full\nFROM a AS slim-arm64\nARG V=7\nFROM slim-arm64\nARG V=7\n",
	},
	{
		name: "the case of a stage",
		text: "FROM a AS Builder\nFROM builder\nCOPY --from=builder /a /b\nRUN --mount=type=bind,from=BUILDER,target=/x echo  \"a  b\"\n",
		want: "FROM a AS Builder\nFROM Builder\nCOPY --from=Builder /a /b\nRUN --mount=type=bind,from=Builder,target=/x echo  \"a  b\"\n",
	},
	{
		name: "needless flags",
		text: "FROM a\ncopy --link --chown=1 a b\nADD \\\n --link=true a b\nHEALTHCHECK --start-interval=1s CMD true\n",
		want: "FROM a\ncopy  --chown=1 a b\nADD \\\n  a b\nHEALTHCHECK  CMD true\n",
	},
	{
		name: "patterns without a match",
		text: "FROM a\nCOPY patches* /app/\nCOPY go.mod go.su[m] ./\nCOPY --from=b none* /\nCOPY $DIR/* /\nADD https://example.com/a?b /\n",
		want: "FROM a\n\nCOPY go.mod  ./\nCOPY --from=b none* /\nCOPY $DIR/* /\nADD https://example.com/a?b /\n",
	},
	{
		name:  "a volume goes to the end of the target",
		flags: "--target=app",
		text:  "FROM a AS base\nVOLUME /data\nFROM base AS App\nRUN touch /data/a\nFROM b\n",
		want:  "FROM a AS base\n\nFROM base AS App\nRUN touch /data/a\nVOLUME /data\nFROM b\n",
	},
	{
		name: "a volume goes to the end of the file",
		text: "FROM a\nVOLUME /data\nRUN <<EOF\ntouch /data/a\nEOF\n# end\n",
		want: "FROM a\n\nRUN <<EOF\ntouch /data/a\nEOF\nVOLUME /data\n# end\n",
	},
}

func TestMendGivesPodmanTheMeaningOfDocker(t *testing.T) {
	for _, c := range mended {
		got := buildcontext.Mend(buildcontext.Build{Dockerfile: []byte(c.text), Flags: strings.Fields(c.flags), Arch: "arm64"}, someFiles)
		if c.want == "" {
			c.want = c.text
		}
		flags := strings.Replace(c.flags, "--target=app", "--target=App", 1)
		if string(got.Dockerfile) != c.want || strings.Join(got.Flags, " ") != flags {
			t.Errorf("%s: got %q with %q, want %q with %q", c.name, got.Dockerfile, got.Flags, c.want, flags)
		}
	}
}

func TestDifferencesNameTheirLines(t *testing.T) {
	const text = `FROM a AS base
ARG SAME
ENV V=a SAME=$SAME \
    W=b
FROM base
ARG V=b SAME
COPY --chmod=a+rX --link a b
COPY --chmod=755 --parents a b
VOLUME $HOME
RUN --mount=type=secret,id=a,env=A <<EOF
true
EOF
ARG W=b
`
	want := []string{"6 <: .*ENV V,", "7 <5.9: .*--chmod", "8 <5.5: .*--parents", "9 <5.2: .*VOLUME", "10 <5.5: .*env=", "10 <5.0: .*here-document"}
	var got []string
	for _, d := range buildcontext.Differences(buildcontext.Build{Dockerfile: []byte(text)}) {
		got = append(got, fmt.Sprintf("%d <%s: %s", d.Line, d.Before, d.Text))
	}
	matches := func(text, pattern string) bool { return regexp.MustCompile("^" + pattern).MatchString(text) }
	if !slices.EqualFunc(got, want, matches) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzMendLeavesOtherFilesAlone(f *testing.F) {
	for _, c := range mended {
		f.Add(c.text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		b := buildcontext.Build{Dockerfile: []byte(text), Arch: "amd64"}
		for _, d := range buildcontext.Differences(b) {
			if d.Line < 1 || d.Line > strings.Count(text, "\n")+1 {
				t.Errorf("%q has no line %d", text, d.Line)
			}
		}
		got := string(buildcontext.Mend(b, someFiles).Dockerfile)
		upper := strings.ToUpper(text)
		mayChange := strings.Count(upper, "FROM") > 1 || strings.Contains(upper, "VOLUME") || strings.Contains(text, "--") || strings.ContainsAny(text, `*?[\`)
		if got != text && !mayChange {
			t.Errorf("%q has become %q", text, got)
		}
	})
}
