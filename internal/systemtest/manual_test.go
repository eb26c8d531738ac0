package systemtest

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/strakeproject/strake/"

func TestTheREADMEIsShortAndComplete(t *testing.T) {
	readme := read(t, "../../README.md")
	if n := strings.Count(readme, "\n"); n > 150 {
		t.Errorf("got %d lines, want at most 150", n)
	}
	commands := submatches(`(?m)^    (go test [^#\n]*[^#\s])`, readme)
	if len(commands) != 1 || !strings.Contains(unindent(read(t, "../../.ci/run")), unindent(commands[0])) {
		t.Errorf("got the test commands %q, want one that is a line of .ci/run", commands)
	}
	for name := range filesEndingIn(t, ".md") {
		if path.Dir(name) == "docs" && !strings.Contains(readme, "]("+name+")") {
			t.Errorf("no link to %s", name)
		}
	}
}

func TestTheREADMEHasTheTenCommandsOfTheTutorial(t *testing.T) {
	commandsOf := func(page string) []string {
		page = regexp.MustCompile(`S1\.\S+`).ReplaceAllString(page, "TOKEN")
		return submatches(`(?m)^    ((?:\$|all#|m\d#) .*)`, page)
	}
	steps, _, _ := strings.Cut(read(t, "../../docs/tutorial.md"), "\n## Check the result\n")
	want := commandsOf(steps)
	if got := commandsOf(read(t, "../../README.md")); !slices.Equal(got, want) || len(got) != 10 {
		t.Errorf("got the commands %q, want ten, and those of the tutorial: %q", got, want)
	}
}

const goBlock = "(?s)```go\n(.*?)```"

func TestLinksAndFilesOfAllPagesExist(t *testing.T) {
	const inRepository = "(?m)(?:^|[`\\s])(?:\\./)?((?:kv|raftstore|schedule|unit|overlay|reboot|cloudconfig|cmd|internal|docs|examples|\\.ci)/[\\w./@-]*)"
	pages := filesEndingIn(t, ".md")
	for name, text := range pages {
		// The table of old Go names has packages that are gone.
		current := regexp.MustCompile(`(?s)\n### Go names\n.*?\n#`).ReplaceAllString(text, "")
		files := submatches(inRepository, current)
		prose := regexp.MustCompile(goBlock).ReplaceAllString(text, "") // a generic call looks like a link
		for _, link := range submatches(`\]\(([^:)\s]+)\)`, prose) {
			file, anchor, _ := strings.Cut(link, "#")
			target := name
			if file != "" {
				target = path.Join(path.Dir(name), file)
			}
			if anchor != "" && !slices.Contains(anchorsOf(pages[target]), anchor) {
				t.Errorf("%s links to a missing heading: %s", name, link)
			}
			files = append(files, target)
		}
		for _, file := range files {
			if _, err := os.Stat("../../" + strings.TrimRight(file, ".")); err != nil {
				t.Errorf("%s names a missing file: %s", name, file)
			}
		}
	}
}

func TestGoBlocksOfAllPagesQuoteCodeThatTestsRun(t *testing.T) {
	code, blocks := codeThatTestsRun(t), 0
	for name, text := range filesEndingIn(t, ".md") {
		for _, block := range submatches(goBlock, text) {
			blocks++
			if !slices.ContainsFunc(code, func(c string) bool { return strings.Contains(c, unindent(block)) }) {
				t.Errorf("%s: no Example with an output and no tested program has these lines:\n%s", name, block)
			}
		}
	}
	if blocks == 0 {
		t.Error("found no Go block")
	}
}

// codeThatTestsRun returns the Examples that check their output, the tests below examples/, and each main.go whose main_test.go calls
// main or builds the program.
func codeThatTestsRun(t *testing.T) (code []string) {
	runsProgram := regexp.MustCompile(`\t(go )?main\(\)\n|"go", "build"`)
	files := filesEndingIn(t, ".go")
	for name, text := range files {
		if path.Base(name) == "main_test.go" && runsProgram.MatchString(text) {
			code = append(code, unindent(files[path.Dir(name)+"/main.go"]))
		}
		if strings.HasPrefix(name, "examples/") && strings.HasSuffix(name, "_test.go") {
			code = append(code, unindent(text))
		}
		if !strings.HasSuffix(name, "_test.go") || !strings.Contains(text, "\nfunc Example") {
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), name, text, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range doc.Examples(f) {
			for _, decl := range f.Decls {
				if fn, ok := decl.(*ast.FuncDecl); ok && fn.Name.Name == "Example"+e.Name && e.Output != "" {
					code = append(code, unindent(text[fn.Pos()-f.FileStart:fn.End()-f.FileStart]))
				}
			}
		}
	}
	return code
}

// filesEndingIn returns the texts of the repository's files by path. It skips the folders that go skips.
func filesEndingIn(t *testing.T, suffix string) map[string]string {
	files := map[string]string{}
	err := fs.WalkDir(os.DirFS("../.."), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
		case d.IsDir() && (d.Name() == "testdata" || strings.IndexAny(d.Name(), "._") == 0):
			return fs.SkipDir
		case strings.HasSuffix(name, suffix):
			files[name] = read(t, "../../"+name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// anchorsOf returns the anchors that GitHub gives to the headings of a page.
func anchorsOf(page string) (anchors []string) {
	for _, heading := range submatches(`(?m)^#+ (.*)`, strings.ToLower(page)) {
		anchors = append(anchors, strings.ReplaceAll(regexp.MustCompile(`[^\w -]`).ReplaceAllString(heading, ""), " ", "-"))
	}
	return anchors
}

// unindent trims each line and puts it between line breaks, so that only whole lines match.
func unindent(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString("\n" + strings.TrimSpace(line))
	}
	return b.String() + "\n"
}

// submatches returns the first group of each match.
func submatches(pattern, text string) (all []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

func read(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
