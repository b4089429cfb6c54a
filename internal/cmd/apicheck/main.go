// Command apicheck compares the exported API of the published modules with the snapshot of the last
// release, using apidiff, and fails on an incompatible change.
//
//	apicheck [-write] [-source DIR] SNAPSHOT
//
// SNAPSHOT is a directory with one file of Go declarations for each package. Unlike apidiff's export
// data, these files are small, readable in a diff, and independent of the Go version.
package main

import (
	"errors"
	"flag"
	"fmt"
	"go/types"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
)

func main() {
	write := flag.Bool("write", false, "replace the snapshot with the current API")
	source := flag.String("source", ".", "the workspace to read the current API from")
	flag.Parse()
	if flag.NArg() != 1 {
		flag.Usage()
		os.Exit(2)
	}
	if err := run(*source, flag.Arg(0), *write); err != nil {
		fmt.Fprintln(os.Stderr, "apicheck:", err)
		os.Exit(1)
	}
}

func run(source, dir string, write bool) error {
	current, err := loadWorkspace(source)
	if err != nil {
		return err
	}
	if write {
		if err := writeSnapshot(dir, current); err != nil {
			return err
		}
	}
	released, err := readSnapshot(dir, current.importer)
	if err != nil {
		return err
	}
	var problems []string
	for _, path := range covered(released) {
		pkg, err := current.importer.Import(path)
		if err != nil {
			problems = append(problems, path+": package removed")
			continue
		}
		for _, change := range apidiff.Changes(released[path], pkg).Changes {
			// A fresh snapshot that differs at all has left something out.
			if !change.Compatible || write && public(path) {
				problems = append(problems, path+": "+change.Message)
			}
		}
	}
	switch {
	case len(problems) == 0:
		return nil
	case write:
		return errors.New("the new snapshot does not match the API:\n\t" + strings.Join(problems, "\n\t"))
	}
	return errors.New("incompatible API changes (keep the old declaration and deprecate it):\n\t" + strings.Join(problems, "\n\t"))
}

// covered returns the public packages, and the internal ones whose types they export through aliases.
// A program cannot name the types of the others.
func covered(released map[string]*types.Package) []string {
	paths := map[string]bool{}
	for path, pkg := range released {
		if !public(path) {
			continue
		}
		paths[path] = true
		for _, name := range pkg.Scope().Names() {
			object, isType := pkg.Scope().Lookup(name).(*types.TypeName)
			if !isType {
				continue
			}
			if named, ok := types.Unalias(object.Type()).(*types.Named); ok && named.Obj().Pkg() != nil {
				if target := named.Obj().Pkg().Path(); released[target] != nil {
					paths[target] = true
				}
			}
		}
	}
	return slices.Sorted(maps.Keys(paths))
}

// public reports whether the compatibility promise covers the package.
func public(path string) bool {
	return !slices.ContainsFunc(strings.Split(path, "/"), func(s string) bool { return s == "internal" || s == "examples" })
}
