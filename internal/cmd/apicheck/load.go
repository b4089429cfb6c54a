package main

import (
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// workspace holds the public packages of a Go workspace.
type workspace struct {
	packages []*types.Package
	own      map[string]bool // import paths of all its packages, internal ones included
	importer types.Importer  // imports those packages and their dependencies
}

func loadWorkspace(dir string) (*workspace, error) {
	all, err := goList(dir, "-f", "{{.ImportPath}} {{.Name}}", "work")
	if err != nil {
		return nil, err
	}
	w := &workspace{own: map[string]bool{}}
	var paths []string
	for path, name := range all {
		w.own[path] = true
		if name != "main" && public(path) {
			paths = append(paths, path)
		}
	}
	exports, err := goList(dir, append([]string{"-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}"}, paths...)...)
	if err != nil {
		return nil, err
	}
	w.importer = importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(exports[path])
	})
	for _, path := range paths {
		if exports[path] == "" { // tests only
			continue
		}
		pkg, err := w.importer.Import(path)
		if err != nil {
			return nil, err
		}
		w.packages = append(w.packages, pkg)
	}
	return w, nil
}

// goList runs go list with a format that prints "KEY VALUE" lines.
func goList(dir string, args ...string) (map[string]string, error) {
	cmd := exec.Command("go", append([]string{"list"}, args...)...)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	cmd.Env = append(cmd.Environ(), "GOWORK=") // apicheck itself is built outside the workspace
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	values := map[string]string{}
	for line := range strings.Lines(string(out)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		values[key] = value
	}
	return values, nil
}

// snapshot type-checks the files of a snapshot on demand.
type snapshot struct {
	fset         *token.FileSet
	files        map[string][]*ast.File
	packages     map[string]*types.Package
	dependencies types.Importer
}

// readSnapshot returns the packages of the snapshot in dir by import path.
func readSnapshot(dir string, dependencies types.Importer) (map[string]*types.Package, error) {
	names, _ := filepath.Glob(filepath.Join(dir, "*"+extension))
	if len(names) == 0 {
		return nil, fmt.Errorf("no snapshot in %s", dir)
	}
	s := &snapshot{token.NewFileSet(), map[string][]*ast.File{}, map[string]*types.Package{}, dependencies}
	for _, name := range names {
		file, err := parser.ParseFile(s.fset, name, nil, parser.ParseComments)
		if err != nil {
			return nil, err
		}
		var path string
		if _, err := fmt.Sscanf(file.Doc.Text(), header, &path); err != nil {
			return nil, fmt.Errorf("%s: invalid header: %w", name, err)
		}
		s.files[path] = append(s.files[path], file)
		s.followMoves(path, file)
	}
	for path := range s.files {
		if _, err := s.Import(path); err != nil {
			return nil, err
		}
	}
	return s.packages, nil
}

func (s *snapshot) Import(path string) (*types.Package, error) {
	if s.files[path] == nil {
		return s.dependencies.Import(path)
	}
	if s.packages[path] == nil {
		config := types.Config{Importer: s, IgnoreFuncBodies: true, DisableUnusedImportCheck: true}
		pkg, err := config.Check(path, s.fset, s.files[path], nil)
		if err != nil {
			return nil, err
		}
		s.packages[path] = pkg
	}
	return s.packages[path], nil
}
