package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/scanner"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
)

// allErrors makes the compiler report every error instead of the first ten. Tests run with the same
// flag, so that they reuse the compiled packages.
const allErrors = "-gcflags=work=-e"

var errorPosition = regexp.MustCompile(`(?m)^\s*(\S+\.go):(\d+):\d+: `)

// rename replaces identifiers and quoted import paths in the test files of a directory.
func rename(dir string, renamed map[string]string) error {
	paths, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return err
	}
	for _, path := range paths {
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		file := token.NewFileSet().AddFile(path, -1, len(source))
		var tokens scanner.Scanner
		tokens.Init(file, source, nil, 0)
		var rewritten []byte
		copied := 0
		for pos, kind, text := tokens.Scan(); kind != token.EOF; pos, kind, text = tokens.Scan() {
			if name, ok := renamed[text]; ok && (kind == token.IDENT || kind == token.STRING) {
				rewritten = append(rewritten, source[copied:file.Offset(pos)]...)
				rewritten = append(rewritten, name...)
				copied = file.Offset(pos) + len(text)
			}
		}
		rewritten = append(rewritten, source[copied:]...)
		if err := os.WriteFile(path, rewritten, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// prune removes declarations from the release's test files until the tests of pkg compile. It
// returns the compiler's errors from before the first removal.
func prune(tree, pkg string) (causes string, err error) {
	for {
		problems, err := output(tree, "go", "list", "-e", "-export", "-deps", "-test", allErrors,
			"-f", "{{with .Error}}{{.}}{{end}}", "./"+pkg)
		if err != nil || problems == "" {
			return causes, err
		}
		causes = cmp.Or(causes, problems)
		lines := map[string][]int{}
		for _, match := range errorPosition.FindAllStringSubmatch(problems, -1) {
			name := filepath.ToSlash(filepath.Clean(match[1]))
			line, _ := strconv.Atoi(match[2])
			if testFile.MatchString(name) {
				lines[name] = append(lines[name], line)
			}
		}
		removed := 0
		for name, lines := range lines {
			n, err := removeDeclarations(filepath.Join(tree, name), lines)
			if err != nil {
				return "", fmt.Errorf("%w\n%s", err, causes)
			}
			removed += n
		}
		if removed == 0 {
			return "", fmt.Errorf("the package does not compile:\n%s", problems)
		}
	}
}

// removeDeclarations blanks the declarations of a file that contain one of the lines, and returns
// their number. Line numbers stay the same, so that failures point into the release's source.
func removeDeclarations(path string, lines []int) (removed int, err error) {
	source, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		return 0, err
	}
	for _, node := range declarations(file) {
		start := files.Position(node.Pos())
		end := files.Position(node.End())
		if !slices.ContainsFunc(lines, func(line int) bool { return start.Line <= line && line <= end.Line }) {
			continue
		}
		// Without its TestMain, a test binary that starts itself as a child would run all tests again.
		if fn, ok := node.(*ast.FuncDecl); ok && fn.Name.Name == "TestMain" {
			return 0, fmt.Errorf("%s: TestMain depends on a private name that has changed; add its new name to the accepted differences, or leave the package out", start)
		}
		for i := start.Offset; i < end.Offset; i++ {
			if source[i] != '\n' {
				source[i] = ' '
			}
		}
		removed++
	}
	return removed, os.WriteFile(path, source, 0o644)
}

// declarations returns the top-level declarations of a file, and each member of a group separately.
func declarations(file *ast.File) (nodes []ast.Node) {
	for _, decl := range file.Decls {
		group, ok := decl.(*ast.GenDecl)
		if !ok || !group.Lparen.IsValid() {
			nodes = append(nodes, decl)
			continue
		}
		for _, spec := range group.Specs {
			nodes = append(nodes, spec)
		}
	}
	return nodes
}
