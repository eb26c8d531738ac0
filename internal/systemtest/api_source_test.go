//go:build linux

package systemtest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/constant"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

// api collects the features of one checkout.
type api struct {
	root     string
	packages []goPackage // of this module
	importer types.Importer

	features map[string]bool
	aliases  map[string]string // the type that each public alias stands for
	hidden   []*types.TypeName // unexported and internal types that the API mentions
}

type goPackage struct {
	ImportPath, Name, Dir, Export string
	GoFiles                       []string
}

// listings has the output of "go list" for each root. Tests that run at once would compile the same packages.
var listings = struct {
	sync.Mutex
	byRoot map[string][]byte
}{byRoot: map[string][]byte{}}

func listPackages(t *testing.T, root string) []byte {
	listings.Lock()
	defer listings.Unlock()
	if listings.byRoot[root] == nil {
		listings.byRoot[root] = runGo(t, root, "list", "-export", "-deps", "-json=ImportPath,Name,Dir,Export,GoFiles", "./...")
	}
	return listings.byRoot[root]
}

func loadModule(t *testing.T, root string) *api {
	a := &api{root: root, features: map[string]bool{}, aliases: map[string]string{}}
	exports := map[string]string{}
	for d := json.NewDecoder(bytes.NewReader(listPackages(t, root))); d.More(); {
		var p goPackage
		must(t, d.Decode(&p))
		exports[p.ImportPath] = p.Export
		if strings.HasPrefix(p.ImportPath, module) && len(p.GoFiles) > 0 {
			a.packages = append(a.packages, p)
			_, err := os.ReadDir(p.Dir) // the cache of "go test" only notices files that this process reads
			must(t, err)
		}
	}
	a.importer = importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	return a
}

func (a *api) add(format string, args ...any) { a.features[fmt.Sprintf(format, args...)] = true }

var qualifiedName = regexp.MustCompile(`[\w./-]+\.\w+`)

// resolve gives a recorded line the present names of the types that have moved, with or without an alias.
func (a *api) resolve(line string, moved map[string]string) string {
	subject, property, hasProperty := strings.Cut(line, ": ")
	for old, present := range moved {
		if member, ok := strings.CutPrefix(subject, "go "+old+"."); ok {
			subject = "go " + present + "." + member
		}
	}
	if !hasProperty {
		return subject
	}
	return subject + ": " + qualifiedName.ReplaceAllStringFunc(property, func(typ string) string {
		return cmp.Or(moved[typ], a.aliases[typ], typ)
	})
}

// addGo adds the names of the programs, and all that other modules can import.
func (a *api) addGo(t *testing.T) {
	for _, p := range a.packages {
		dir := strings.TrimPrefix(p.ImportPath, module)
		if p.Name == "main" && path.Dir(dir) == "cmd" {
			a.add("program %s", path.Base(dir))
		}
		if p.Name == "main" || isInternal(dir) {
			continue
		}
		pkg, err := a.importer.Import(p.ImportPath)
		must(t, err)
		a.add("go %s", dir)
		a.add("go %s: package %s", dir, p.Name)
		for _, name := range pkg.Scope().Names() {
			if token.IsExported(name) {
				a.addObject(pkg.Scope().Lookup(name))
			}
		}
	}
	for i := 0; i < len(a.hidden); i++ { // addMembers appends
		a.addMembers(nameOf(a.hidden[i]), a.hidden[i].Type())
	}
}

func (a *api) addObject(o types.Object) {
	name, typ := nameOf(o), a.typeString(o.Type())
	switch o := o.(type) {
	case *types.Const:
		if name == "kv.MaxLevel" { // its value grows with the stored formats
			a.add("go %s: const %s", name, typ)
		} else {
			a.add("go %s: const %s = %s", name, typ, o.Val().ExactString())
		}
	case *types.Var:
		a.add("go %s: var %s", name, typ)
	case *types.Func:
		a.add("go %s: %s", name, typ)
	case *types.TypeName:
		a.add("go %s", name)
		if o.IsAlias() {
			a.aliases[name] = typ
			a.add("go %s: alias of %s", name, typ)
		}
		a.addMembers(name, types.Unalias(o.Type()))
	}
}

// addMembers adds the structure and the methods of a type.
func (a *api) addMembers(name string, typ types.Type) {
	if n, ok := typ.(*types.Named); ok && n.TypeParams().Len() > 0 {
		a.add("go %s: generic %s", name, a.typeParams(n.TypeParams()))
	}
	switch u := typ.Underlying().(type) {
	case *types.Struct:
		a.add("go %s: struct", name)
		a.addFields(name, typ, []*types.Struct{u})
	case *types.Interface:
		a.add("go %s: interface", name)
		var methods []string
		sealed := false
		for m := range u.Methods() {
			methods, sealed = append(methods, m.Name()), sealed || !m.Exported()
		}
		if !u.IsMethodSet() {
			a.add("go %s: constraint %s", name, a.typeString(u))
		} else if !sealed { // one line for all methods, so that a new method loses it
			a.add("go %s: implemented by {%s}", name, strings.Join(methods, ", "))
		}
	default:
		a.add("go %s: underlying %s", name, a.typeString(u))
	}
	if types.Comparable(typ) {
		a.add("go %s: comparable", name)
	}
	for _, receiver := range []types.Type{typ, types.NewPointer(typ)} {
		for m := range types.NewMethodSet(receiver).Methods() {
			if m.Obj().Exported() {
				a.add("go %s.%s: method %s", name, m.Obj().Name(), a.typeString(m.Type()))
				if receiver == typ && !types.IsInterface(typ) {
					a.add("go %s.%s: value receiver", name, m.Obj().Name())
				}
			}
		}
	}
}

// addFields adds the fields of the last struct in a chain of embedded structs.
func (a *api) addFields(name string, outer types.Type, chain []*types.Struct) {
	s, kind := chain[len(chain)-1], "field"
	if len(chain) > 1 {
		kind = "promoted field" // a struct literal cannot set it
	}
	for i := range s.NumFields() {
		f := s.Field(i)
		if f.Exported() && !f.Embedded() && isOpaque(f.Type()) {
			a.add("go %s.%s: opaque", name, f.Name())
			continue
		}
		if visible, _, _ := types.LookupFieldOrMethod(outer, true, nil, f.Name()); f.Exported() && visible == f {
			a.add("go %s.%s: %s %s", name, f.Name(), kind, a.typeString(f.Type()))
			for _, format := range []string{"json", "yaml"} {
				if key, _, _ := strings.Cut(reflect.StructTag(s.Tag(i)).Get(format), ","); key != "" && key != "-" {
					a.add("go %s.%s: %s %s", name, f.Name(), format, key)
				}
			}
		}
		typ := f.Type().Underlying()
		if p, ok := typ.(*types.Pointer); ok {
			typ = p.Elem().Underlying()
		}
		if inner, ok := typ.(*types.Struct); ok && f.Embedded() && !slices.Contains(chain, inner) {
			a.addFields(name, outer, append(chain, inner))
		}
	}
}

// isOpaque reports whether a field has an internal type, and no public alias of it.
func isOpaque(typ types.Type) bool {
	if p, ok := typ.(*types.Pointer); ok {
		typ = p.Elem()
	}
	n, ok := typ.(*types.Named)
	return ok && n.Obj().Pkg() != nil && isInternal(n.Obj().Pkg().Path())
}

// typeString is types.TypeString without the parts that may change: aliases and parameter names.
func (a *api) typeString(typ types.Type) string {
	switch t := types.Unalias(typ).(type) {
	case *types.Basic:
		return types.Typ[t.Kind()].Name()
	case *types.Pointer:
		return "*" + a.typeString(t.Elem())
	case *types.Slice:
		return "[]" + a.typeString(t.Elem())
	case *types.Array:
		return fmt.Sprintf("[%d]%s", t.Len(), a.typeString(t.Elem()))
	case *types.Map:
		return fmt.Sprintf("map[%s]%s", a.typeString(t.Key()), a.typeString(t.Elem()))
	case *types.Chan:
		return [...]string{types.SendRecv: "chan ", types.SendOnly: "chan<- ", types.RecvOnly: "<-chan "}[t.Dir()] + a.typeString(t.Elem())
	case *types.TypeParam:
		return fmt.Sprint("$", t.Index())
	case *types.Signature:
		var in, out []string
		for v := range t.Params().Variables() {
			in = append(in, a.typeString(v.Type()))
		}
		if t.Variadic() {
			in[len(in)-1] = "... " + strings.TrimPrefix(in[len(in)-1], "[]")
		}
		for v := range t.Results().Variables() {
			out = append(out, a.typeString(v.Type()))
		}
		return "func" + a.typeParams(t.TypeParams()) + "(" + strings.Join(in, ", ") + ")" + enclose(" (", out, ")")
	case *types.Named:
		o := t.Obj()
		if o.Pkg() == nil {
			return o.Name()
		}
		if dir, ours := strings.CutPrefix(o.Pkg().Path(), module); ours && (isInternal(dir) || !o.Exported()) && !slices.Contains(a.hidden, o) {
			a.hidden = append(a.hidden, o)
		}
		var args []string
		for arg := range t.TypeArgs().Types() {
			args = append(args, a.typeString(arg))
		}
		return nameOf(o) + enclose("[", args, "]")
	default:
		return strings.NewReplacer(module, "", "interface{}", "any").Replace(t.String())
	}
}

func (a *api) typeParams(params *types.TypeParamList) string {
	var constraints []string
	for p := range params.TypeParams() {
		constraints = append(constraints, a.typeString(p.Constraint()))
	}
	return enclose("[", constraints, "]")
}

var (
	variableName = regexp.MustCompile(`^([A-Z]+(?:_[A-Z0-9]+)+)=?$`)
	routePattern = regexp.MustCompile(`^(?:([A-Z]+) )?(/[^\s.]+)$`) // without files such as /page.css
	wildcardName = regexp.MustCompile(`\{\w+`)
)

// addConstants adds the environment variables and the routes that the code of any package names. It
// covers the servers that addRoutes cannot ask, because they need root or a peer.
func (a *api) addConstants(t *testing.T) {
	for _, p := range a.packages {
		isForTests := strings.HasSuffix(p.Name, "test") || strings.HasPrefix(p.ImportPath, module+"internal/testing/")
		if isForTests || strings.HasPrefix(p.ImportPath, module+"examples") {
			continue
		}
		set, info := token.NewFileSet(), &types.Info{Types: map[ast.Expr]types.TypeAndValue{}}
		var files []*ast.File
		for _, name := range p.GoFiles {
			f, err := parser.ParseFile(set, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			must(t, err)
			files = append(files, f)
		}
		_, err := (&types.Config{Importer: a.importer}).Check(p.ImportPath, set, files, info)
		must(t, err)
		match := func(re *regexp.Regexp, e ast.Expr) []string {
			if v := info.Types[e].Value; v != nil && v.Kind() == constant.String {
				return re.FindStringSubmatch(constant.StringVal(v))
			}
			return nil
		}
		for e := range info.Types {
			if m := match(variableName, e); m != nil {
				a.add("variable %s", m[1])
			}
		}
		for _, f := range files {
			for _, decl := range f.Decls {
				for _, e := range routingOperands(decl, info) {
					if m := match(routePattern, e); m != nil {
						path := wildcardName.ReplaceAllString(m[2], "{")
						a.add("path %s", path)
						if m[1] != "" {
							a.add("path %s: %s", path, m[1])
						}
					}
				}
			}
		}
	}
}

// routingOperands returns the patterns, map keys and compared values of a declaration that routes
// requests. The paths of a client are arguments of other calls, so they do not count.
func routingOperands(decl ast.Decl, info *types.Info) (operands []ast.Expr) {
	routes := false
	for node := range ast.Preorder(decl) {
		switch n := node.(type) {
		case *ast.CallExpr:
			if f, ok := n.Fun.(*ast.SelectorExpr); ok && len(n.Args) == 2 && (f.Sel.Name == "Handle" || f.Sel.Name == "HandleFunc") {
				routes, operands = true, append(operands, n.Args[0])
			}
		case *ast.SelectorExpr:
			routes = routes || strings.HasSuffix(types.ExprString(n), ".URL.Path") || strings.HasPrefix(fmt.Sprint(info.TypeOf(n)), "net/http.Handler")
		case *ast.KeyValueExpr:
			operands = append(operands, n.Key)
		case *ast.CaseClause:
			operands = append(operands, n.List...)
		case *ast.BinaryExpr:
			if n.Op == token.EQL || n.Op == token.NEQ {
				operands = append(operands, n.X, n.Y)
			}
		}
	}
	if !routes {
		return nil
	}
	return operands
}

func nameOf(o types.Object) string {
	return strings.TrimPrefix(o.Pkg().Path(), module) + "." + o.Name()
}

func isInternal(dir string) bool { return slices.Contains(strings.Split(dir, "/"), "internal") }

func enclose(left string, items []string, right string) string {
	if len(items) == 0 {
		return ""
	}
	return left + strings.Join(items, ", ") + right
}

func runGo(t *testing.T, dir, command string, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.Command("go", append([]string{command, "-buildvcs=false"}, args...)...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, &stderr)
	}
	return out
}
