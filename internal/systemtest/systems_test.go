package systemtest

import (
	"bytes"
	"encoding/json"
	"flag"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

var systems = flag.String("systems", "", "type-check the portable packages for these `systems`, such as darwin/arm64,windows/amd64")

// portable lists the programs and packages that work on all systems. strake works on all kinds of Linux.
const portable = "./cmd/etcdctl ./cmd/fleetctl ./cmd/locksmithctl ./cmd/coreos-cloudinit ./unit/process ./overlay ./reboot"

// The test uses the type checker of the compiler, but generates no code, and skips the functions of other
// modules. So it needs seconds for each system, where a build needs minutes.
func TestThePortablePackagesTypeCheckOnOtherSystems(t *testing.T) {
	if *systems == "" {
		t.Skip("needs the flag -systems")
	}
	for system := range strings.SplitSeq(*systems, ",") {
		t.Run(system, func(t *testing.T) {
			goos, goarch, _ := strings.Cut(system, "/")
			packages := strings.Fields(portable)
			if goos == "linux" {
				packages = append(packages, "./cmd/strake")
			}
			list := exec.CommandContext(t.Context(), "go", append(strings.Fields("list -deps -json=ImportPath,Dir,GoFiles,ImportMap"), packages...)...)
			list.Dir, list.Stderr = "../..", t.Output()
			list.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS="+goos, "GOARCH="+goarch)
			out, err := list.Output()
			if err != nil {
				t.Fatal(err)
			}
			checked := map[string]*types.Package{"unsafe": types.Unsafe}
			for d := json.NewDecoder(bytes.NewReader(out)); d.More(); { // each package follows its imports
				p := sourcePackage{checked: checked}
				if err := d.Decode(&p); err != nil {
					t.Fatal(err)
				}
				if checked[p.ImportPath] == nil {
					checked[p.ImportPath] = p.check(t, goarch)
				}
			}
		})
	}
}

// sourcePackage is a package as go list prints it. It is also the importer for its own files.
type sourcePackage struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string
	checked         map[string]*types.Package
}

func (p sourcePackage) Import(path string) (*types.Package, error) {
	if vendored, ok := p.ImportMap[path]; ok {
		path = vendored
	}
	return p.checked[path], nil
}

func (p sourcePackage) check(t *testing.T, goarch string) *types.Package {
	positions := token.NewFileSet()
	var files []*ast.File
	for _, name := range p.GoFiles {
		f, err := parser.ParseFile(positions, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	cfg := types.Config{Importer: p, Sizes: types.SizesFor("gc", goarch), IgnoreFuncBodies: !strings.HasPrefix(p.ImportPath, module)}
	pkg, err := cfg.Check(p.ImportPath, positions, files, nil)
	if err != nil {
		t.Fatal(err)
	}
	return pkg
}
