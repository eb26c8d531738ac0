//go:build linux

package systemtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// promised returns the features that a release promises: all but the Go names that its user docs do not show.
func (a *api) promised(t *testing.T) []string {
	shown := map[string]bool{}
	for _, p := range a.packages {
		a.findNamesInPrograms(t, p, shown)
	}
	a.findNamesInPages(t, shown)
	a.findInterfaces(shown)
	return slices.DeleteFunc(a.except(nil), func(line string) bool {
		name, isGo := goName(line)
		return isGo && !shown[name]
	})
}

// goName returns the name that a feature of Go is about, such as "kv" or "kv.Store.Get".
func goName(feature string) (name string, isGo bool) {
	subject, _, _ := strings.Cut(feature, ": ")
	return strings.CutPrefix(subject, "go ")
}

// findNamesInPrograms adds what a program in examples/ uses, and what the Examples of a package use.
func (a *api) findNamesInPrograms(t *testing.T, p goPackage, shown map[string]bool) {
	dir := strings.TrimPrefix(p.ImportPath, module)
	if isInternal(dir) || strings.HasPrefix(dir+"/", "examples/lab/") {
		return
	}
	isProgram := p.Name == "main" && strings.HasPrefix(dir, "examples/")
	names, err := filepath.Glob(filepath.Join(p.Dir, "*.go"))
	must(t, err)
	set := token.NewFileSet()
	var files []*ast.File
	var docs []ast.Decl
	for _, name := range names {
		f, err := parser.ParseFile(set, name, nil, parser.SkipObjectResolution)
		must(t, err)
		if !isProgram && f.Name.Name != p.Name+"_test" {
			continue
		}
		files = append(files, f)
		isDoc := !strings.HasSuffix(name, "_test.go") || strings.HasPrefix(filepath.Base(name), "example")
		for _, decl := range f.Decls {
			if function, ok := decl.(*ast.FuncDecl); isDoc || ok && strings.HasPrefix(function.Name.Name, "Example") {
				docs = append(docs, decl)
			}
		}
	}

	info := &types.Info{
		Types:      map[ast.Expr]types.TypeAndValue{},
		Uses:       map[*ast.Ident]types.Object{},
		Selections: map[*ast.SelectorExpr]*types.Selection{},
	}
	// The other tests of the package import what the importer lacks. Their errors do not concern the Examples.
	_, _ = (&types.Config{Importer: a.importer, Error: func(error) {}}).Check("shown", set, files, info)
	for _, decl := range docs {
		for node := range ast.Preorder(decl) {
			for _, name := range namesUsedBy(node, info) {
				shown[name] = true
			}
		}
	}
}

// namesUsedBy returns the names that a selector or the keys of a literal stand for.
func namesUsedBy(node ast.Node, info *types.Info) (names []string) {
	switch n := node.(type) {
	case *ast.SelectorExpr:
		if selection := info.Selections[n]; selection != nil {
			return membersOf(selection.Recv(), n.Sel.Name)
		}
		if o := info.Uses[n.Sel]; o != nil && o.Pkg() != nil {
			return []string{nameOf(o), strings.TrimPrefix(o.Pkg().Path(), module)}
		}
	case *ast.CompositeLit:
		for _, element := range n.Elts {
			if pair, ok := element.(*ast.KeyValueExpr); ok {
				names = append(names, membersOf(info.TypeOf(n), types.ExprString(pair.Key))...)
			}
		}
	}
	return names
}

// membersOf returns the name of a field or method, also for each struct that the type embeds.
func membersOf(typ types.Type, member string) (names []string) {
	if pointer, ok := types.Unalias(typ).(*types.Pointer); ok {
		typ = pointer.Elem()
	}
	if named, ok := types.Unalias(typ).(*types.Named); ok && named.Obj().Pkg() != nil {
		names = append(names, nameOf(named.Obj())+"."+member)
	}
	if typ == nil {
		return names
	}
	if s, ok := typ.Underlying().(*types.Struct); ok {
		for field := range s.Fields() {
			if field.Embedded() {
				names = append(names, membersOf(field.Type(), member)...)
			}
		}
	}
	return names
}

var (
	codeSpan = regexp.MustCompile("`[^`\n]+`")
	// nameInText matches deploy.Plan.Apply, Plan.Apply, Apply and plan.Apply, but not the option Apply=.
	nameInText = regexp.MustCompile(`(?:\b([a-z]\w*)\.)?\b([A-Z]\w*(?:\.[A-Z]\w*)*)(=?)`)
)

// findNamesInPages adds the names in the text of the user docs. Their blocks of Go quote the programs.
// A name without its package counts if its section mentions that package, or if no other package has such a member.
func (a *api) findNamesInPages(t *testing.T, shown map[string]bool) {
	byLastWord := map[string][]string{}
	for _, name := range slices.Compact(a.find(`^go ([\w/]+\.[\w.]+)`)) {
		byLastWord[path.Ext(name)] = append(byLastWord[path.Ext(name)], name)
	}
	for _, section := range a.sectionsOfPages(t) {
		code := strings.Join(codeSpan.FindAllString(section, -1), " ")
		for _, m := range nameInText.FindAllStringSubmatch(code, -1) {
			qualifier, suffix, isOption := m[1], "."+m[2], m[3] != ""
			candidates := slices.DeleteFunc(slices.Clone(byLastWord[path.Ext(suffix)]), func(name string) bool {
				return isOption || !strings.HasSuffix(name, suffix)
			})
			hasQualifier := func(name string) bool { return strings.HasSuffix("/"+name, "/"+qualifier+suffix) }
			isQualified := slices.ContainsFunc(candidates, hasQualifier)
			for _, name := range candidates {
				dir, _, _ := strings.Cut(name, ".")
				isMentioned := regexp.MustCompile("`(" + dir + "|" + path.Base(dir) + ")(`|\\.[A-Z])").MatchString(code)
				isOnlyMember := len(candidates) == 1 && strings.Contains(m[2], ".")
				if hasQualifier(name) || !isQualified && (isMentioned || isOnlyMember) {
					shown[name] = true
					shown[dir] = true
				}
			}
		}
	}
}

// sectionsOfPages returns the sections of the user docs, except the lists of packages and of names that have gone.
func (a *api) sectionsOfPages(t *testing.T) (sections []string) {
	for _, pattern := range []string{"README.md", "docs/*.md", "examples/*.md", "examples/*/*.md"} {
		pages, err := filepath.Glob(filepath.Join(a.root, pattern))
		must(t, err)
		for _, page := range pages {
			sections = append(sections, regexp.MustCompile(`(?m)^#+ `).Split(read(t, page), -1)...)
		}
	}
	return slices.DeleteFunc(sections, func(section string) bool {
		return strings.HasPrefix(section, "Go names\n") || strings.HasPrefix(section, "Plumbing\n")
	})
}

// findInterfaces adds the interfaces in the types of shown names, with their methods. A program can implement one
// without naming it.
func (a *api) findInterfaces(shown map[string]bool) {
	var interfaces []string
	for feature := range a.features {
		if name, _ := goName(feature); shown[name] {
			interfaces = append(interfaces, qualifiedName.FindAllString(feature, -1)...)
		}
	}
	for _, m := range regexp.MustCompile(`(?m)^go (\S+): implemented by \{(.*)\}`).FindAllStringSubmatch(joinLines(a.except(nil)), -1) {
		if slices.Contains(interfaces, m[1]) {
			shown[m[1]] = true
			for method := range strings.SplitSeq(m[2], ", ") {
				shown[m[1]+"."+method] = true
			}
		}
	}
}
