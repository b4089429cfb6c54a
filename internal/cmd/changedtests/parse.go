package main

import (
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"path"
	"strings"
)

const modulePrefix = "github.com/settlemq/settle"

// file is a parsed Go file.
type file struct {
	dir          string
	isTest       bool
	imports      []string // the directories of this repository's packages, and the paths of others
	declarations []*declaration
}

// declaration is a top-level function, method, type, variable or constant.
type declaration struct {
	path, dir string
	name      string // with a leading dot for a method
	isTest    bool
	text      string          // without comments and line breaks
	mentions  map[string]bool // as "name", ".method" and "package.Name"
}

func parseFile(name, source string) (*file, error) {
	syntax, err := parser.ParseFile(token.NewFileSet(), name, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	f := &file{dir: path.Dir(name), isTest: strings.HasSuffix(name, "_test.go")}
	for _, spec := range syntax.Imports {
		imported := strings.Trim(spec.Path.Value, `"`)
		if dir, ok := strings.CutPrefix(imported, modulePrefix); ok {
			imported = path.Clean("." + dir)
		}
		f.imports = append(f.imports, imported)
	}
	for _, decl := range syntax.Decls {
		for _, declared := range declaredNames(decl) {
			var text strings.Builder
			if err := format.Node(&text, token.NewFileSet(), declared.node); err != nil {
				return nil, err
			}
			f.declarations = append(f.declarations, &declaration{
				path:     name,
				dir:      f.dir,
				name:     declared.name,
				isTest:   f.isTest && strings.HasPrefix(declared.name, "Test") && declared.name != "TestMain",
				text:     text.String(),
				mentions: mentions(declared.node),
			})
		}
	}
	return f, nil
}

// namedNode is the code that declares a name.
type namedNode struct {
	name string
	node ast.Node
}

func declaredNames(decl ast.Decl) []namedNode {
	if function, ok := decl.(*ast.FuncDecl); ok {
		if function.Recv != nil {
			return []namedNode{{"." + function.Name.Name, function}}
		}
		return []namedNode{{function.Name.Name, function}}
	}
	var names []namedNode
	for _, spec := range decl.(*ast.GenDecl).Specs {
		switch spec := spec.(type) {
		case *ast.TypeSpec:
			names = append(names, namedNode{spec.Name.Name, spec})
		case *ast.ValueSpec:
			for _, name := range spec.Names {
				names = append(names, namedNode{name.Name, spec})
			}
		}
	}
	return names
}

func mentions(node ast.Node) map[string]bool {
	names := make(map[string]bool)
	ast.Inspect(node, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.Ident:
			names[node.Name] = true
		case *ast.SelectorExpr:
			names["."+node.Sel.Name] = true
			if qualifier, ok := node.X.(*ast.Ident); ok {
				names[qualifier.Name+"."+node.Sel.Name] = true
			}
		}
		return true
	})
	return names
}
