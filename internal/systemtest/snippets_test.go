package systemtest_test

import (
	"go/ast"
	"go/doc"
	"go/doc/comment"
	"go/parser"
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// Each block of Go in a package comment is an excerpt of one function that
// "go test" runs: a Test, or an Example with checked output. The function may
// be in any package, because some snippets run only in a lab machine.
// With -v, the test prints the function for each snippet.
func TestPackageCommentsQuoteTests(t *testing.T) {
	snippets, tests := readSnippets(t, os.DirFS("../.."))
	if len(snippets) == 0 {
		t.Fatal("found no Go in the package comments")
	}
	for _, s := range snippets {
		if test, ok := s.excerptOf(tests); ok {
			t.Logf("%s: run by %s", s.name, test)
		} else {
			t.Errorf("%s: want valid Go whose lines are, in this order, in one Test or one Example with output; got\n%s", s.name, s.text)
		}
	}
}

func TestSnippetsThatNoTestRunsAreFound(t *testing.T) {
	const functions = `package p
func Example() {
	c, err := p.Open("http://a") // connects
	if err != nil {
		return
	}
	c.Close()
	// p.InComment()

	// Output: ok
}
func Example_unchecked() {
	p.Unchecked()
}
func TestOther(t *testing.T) {
	p.Other()
}
func helper() {
	p.Helper()
}`
	for block, want := range map[string]string{
		"c, err := p.Open(\"http://a\")\nc.Close() // done": "run",
		"c.Close()\nc, err := p.Open(\"http://a\")":         "not run",

		"p.Other()":                    "run",
		"c.Close()\np.Other()":         "not run",
		"c.Close()\nc.Close()":         "not run",
		`c, err := p.Open("http://b")`: "not run",
		"p.Unchecked()":                "not run",
		"p.Helper()":                   "not run",
		"p.InComment()":                "not run",
		"c.Close()\n...":               "not run",
		"p.Config{Dir: dir, ...}":      "not run",
		"c.Dir = ...":                  "not run",
		"run(...)":                     "not run",
		"if err != nil {":              "not run",
		"type T struct{ ... }":         "not run",
		"go test ./...":                "not Go",
		"/metrics  with Config.Stats":  "not Go",
	} {
		snippets, tests := readSnippets(t, fstest.MapFS{
			"p.go":      {Data: []byte("// Package p:\n//\n//\t" + strings.ReplaceAll(block, "\n", "\n//\t") + "\npackage p")},
			"p_test.go": {Data: []byte(functions)},
		})
		got := "not Go"
		for _, s := range snippets {
			got = "not run"
			if _, ok := s.excerptOf(tests); ok {
				got = "run"
			}
		}
		if got != want {
			t.Errorf("block %q: got %q, want %q", block, got, want)
		}
	}
}

// A goText is a snippet or the body of a test.
type goText struct {
	name, text string
	lines      []string // tokens of each line, without comments and empty lines
}

func newGoText(name, text string) goText {
	file := token.NewFileSet().AddFile(name, -1, len(text))
	var s scanner.Scanner
	s.Init(file, []byte(text), nil, 0)
	lines := make([]string, strings.Count(text, "\n")+1)
	for pos, tok, literal := s.Scan(); tok != token.EOF; pos, tok, literal = s.Scan() {
		if literal != "\n" { // not an automatic semicolon
			lines[file.Line(pos)-1] += tok.String() + " " + literal + " "
		}
	}
	return goText{name, text, slices.DeleteFunc(lines, func(line string) bool { return line == "" })}
}

// excerptOf returns the name of the first test that has all lines of s in order.
func (s goText) excerptOf(tests []goText) (name string, ok bool) {
	if !parsesAsStatements(s.text) {
		return "", false
	}
	for _, test := range tests {
		missing := s.lines
		for _, line := range test.lines {
			if len(missing) > 0 && line == missing[0] {
				missing = missing[1:]
			}
		}
		if len(missing) == 0 {
			return test.name, true
		}
	}
	return "", false
}

// readSnippets returns the Go in all package comments, and all functions that "go test" runs.
func readSnippets(t *testing.T, root fs.FS) (snippets, tests []goText) {
	t.Helper()
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
			return err
		case entry.IsDir() && (entry.Name() == "testdata" || strings.ContainsAny(entry.Name()[:1], "._")):
			return fs.SkipDir
		case path.Ext(name) != ".go":
			return nil
		}
		source, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.ParseComments)
		if err != nil {
			return err
		}
		if strings.HasSuffix(name, "_test.go") {
			tests = append(tests, testBodies(name, file, string(source))...)
			return nil
		}
		for _, block := range new(comment.Parser).Parse(file.Doc.Text()).Content {
			if code, ok := block.(*comment.Code); ok && (parsesAsStatements(code.Text) || resemblesGo.MatchString(code.Text)) {
				snippets = append(snippets, newGoText(name, code.Text))
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return snippets, tests
}

var testFuncName = regexp.MustCompile(`^Test($|[^a-z])`)

func testBodies(name string, file *ast.File, source string) (tests []goText) {
	checked := map[string]bool{}
	for _, example := range doc.Examples(file) {
		checked["Example"+example.Name] = example.Output != ""
	}
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if ok && f.Recv == nil && (checked[f.Name.Name] || testFuncName.MatchString(f.Name.Name)) {
			body := source[f.Body.Lbrace+1-file.FileStart : f.Body.Rbrace-file.FileStart]
			tests = append(tests, newGoText(f.Name.Name+" in "+name, body))
		}
	}
	return tests
}

// resemblesGo tells Go with a syntax error from tables and shell commands.
var resemblesGo = regexp.MustCompile(`(?m)` + strings.Join([]string{
	`:=`,
	`\w\.[A-Z]\w*[({]`,                  // p.Open( or p.Config{
	`^\s*(go |defer |return )?[\w.]+\(`, // a call
	`(\berr|\.[A-Z]\w*) !?= `,           // an error or a field
	`^\s*(func|type|var|const|import|if|for|switch|select) .*[({="]`,
}, "|"))

func parsesAsStatements(text string) bool {
	_, err := parser.ParseFile(token.NewFileSet(), "", "package p; func _() {\n"+text+"\n}", 0)
	return err == nil
}
