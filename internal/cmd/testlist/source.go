package main

import (
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
)

// testFunction is a top-level test, example or fuzz target.
type testFunction struct {
	name, file string
	calls      []string // as "helper()"; without the calls in function literals, which may be subtests
}

var testName = regexp.MustCompile(`^(Test|Example|Fuzz)($|[^a-z])`)

// findTests returns the test functions in a directory.
func findTests(dir string) ([]testFunction, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return nil, err
	}
	if len(paths) == 0 {
		return nil, errors.New("no test files; correct or remove the section")
	}
	var functions []testFunction
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		for _, declaration := range file.Decls {
			f, ok := declaration.(*ast.FuncDecl)
			if ok && f.Recv == nil && f.Name.Name != "TestMain" && testName.MatchString(f.Name.Name) {
				functions = append(functions, testFunction{name: f.Name.Name, file: filepath.Base(path), calls: directCalls(f)})
			}
		}
	}
	return functions, nil
}

func directCalls(f *ast.FuncDecl) []string {
	var calls []string
	ast.Inspect(f, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok {
			if name, ok := call.Fun.(*ast.Ident); ok {
				calls = append(calls, name.Name+"()")
			}
		}
		_, literal := n.(*ast.FuncLit)
		return !literal
	})
	return calls
}

// inGroup reports whether a selector names the function by its package, its file or a helper.
func (f testFunction) inGroup(selector string) bool {
	return selector == wholePackage || selector == f.file || slices.Contains(f.calls, selector)
}
