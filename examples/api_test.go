package examples

import (
	"bytes"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/printer"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/diff"
)

var update = flag.Bool("update", false, "write testdata/api.txt")

// A change of the exported API must be visible in the commit, and have a line in the changelog.
func TestTheExportedAPIIsAsListed(t *testing.T) {
	list := exec.Command("go", "list", "-f", `{{.ImportPath}} {{join .GoFiles " "}}`, module+"...")
	list.Env = append(os.Environ(), "GOOS=linux")
	packages, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	var got []byte
	for line := range strings.Lines(string(packages)) {
		dir, files, _ := strings.Cut(strings.TrimPrefix(line, module), " ")
		if strings.HasPrefix(dir, "cmd") || strings.HasPrefix(dir, "examples") || strings.Contains(dir, "/internal") {
			continue
		}
		var all []string
		for name := range strings.FieldsSeq(files) {
			all = append(all, exported(t, filepath.Join("..", dir, name))...)
		}
		slices.Sort(all)
		got = fmt.Appendf(got, "package %s\n\n%s\n\n", dir, strings.Join(all, "\n"))
	}
	if *update {
		if err := os.WriteFile("testdata/api.txt", got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if d := diff.Diff("listed", []byte(read(t, "testdata/api.txt")), "actual", got); d != nil {
		t.Errorf("%s\nIf this is intended, run: go test ./examples -run ExportedAPI -update", d)
	}
}

// exported returns the exported declarations of a file.
func exported(t *testing.T, path string) (all []string) {
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	text := func(node ast.Node) string {
		var b bytes.Buffer
		_ = (&printer.Config{Mode: printer.RawFormat}).Fprint(&b, token.NewFileSet(), node)
		return strings.ReplaceAll(b.String(), "\t// contains filtered or unexported fields\n", "")
	}
	ast.FileExports(file)
	for _, decl := range file.Decls {
		switch d := decl.(type) {
		case *ast.FuncDecl:
			if d.Body = nil; d.Recv == nil || ast.IsExported(strings.TrimPrefix(text(d.Recv.List[0].Type), "*")) {
				all = append(all, text(d))
			}
		case *ast.GenDecl:
			for _, spec := range d.Specs {
				all = append(all, d.Tok.String()+" "+text(spec))
			}
		}
	}
	return all
}
