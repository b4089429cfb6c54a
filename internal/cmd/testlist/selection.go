package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/services"
)

// selection is what one run executes.
type selection struct {
	packages []string            // in the order of the arguments
	filters  map[string][]string // -test.skip and -test.run, by directory
	sections map[string]*section // of -only, by import path
}

// goPackage is a package as go list reports it.
type goPackage struct{ path, dir string }

func listPackages(patterns ...string) ([]goPackage, error) {
	cmd := exec.Command("go", append([]string{"list", "-find", "-f", "{{.ImportPath}} {{.Dir}}"}, patterns...)...)
	cmd.Stderr = os.Stderr
	listed, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	var packages []goPackage
	for line := range strings.Lines(string(listed)) {
		path, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		packages = append(packages, goPackage{path, dir})
	}
	return packages, nil
}

// selectTests applies the lists to the packages. A package without a selected test is not even built.
func selectTests(o options) (selection, error) {
	var except, only []*section
	for _, path := range o.except {
		sections, err := readList(path)
		if err != nil {
			return selection{}, err
		}
		except = append(except, sections...)
	}
	packages, err := listPackages(o.packages...)
	if err != nil {
		return selection{}, err
	}
	if o.only != "" {
		if only, err = readList(o.only); err != nil {
			return selection{}, err
		}
	}
	selected := selection{filters: make(map[string][]string), sections: make(map[string]*section)}
	for _, p := range packages {
		skipped := mergeSections(except, p.dir)
		wanted := mergeSections(only, p.dir)
		selected.sections[p.path] = wanted
		if skipped.whole() || o.only != "" && wanted.pattern() == "" {
			continue
		}
		if pattern := skipped.pattern(); pattern != "" {
			selected.filters[p.dir] = append(selected.filters[p.dir], "-test.skip="+pattern)
		}
		if pattern := wanted.pattern(); pattern != "" && !wanted.whole() {
			selected.filters[p.dir] = append(selected.filters[p.dir], "-test.run="+pattern)
		}
		selected.packages = append(selected.packages, p.path)
	}
	return selected, nil
}

// mergeSections returns one section with the lines of all sections about the package in dir.
func mergeSections(sections []*section, dir string) *section {
	merged := &section{dir: dir}
	for _, s := range sections {
		if sameDirectory(s.dir, dir) {
			merged.entries = append(merged.entries, s.entries...)
			merged.exceptions = append(merged.exceptions, s.exceptions...)
			merged.names = s.names
		}
	}
	return merged
}

// staleEntries returns a message for each entry that matched no test in a run with -only. Subtests are
// checked only in packages that passed, because a failure can end a test before its subtests start.
func (s selection) staleEntries(results []result) []string {
	var messages []string
	for pkg, listed := range s.sections {
		for _, e := range listed.unused() {
			messages = append(messages, e.staleMessage())
		}
		own := slices.DeleteFunc(slices.Clone(results), func(r result) bool { return r.pkg != pkg })
		if !slices.ContainsFunc(own, func(r result) bool { return r.name == "" && r.action == "pass" }) {
			continue
		}
		for _, e := range listed.entries {
			if len(e.tests) > 0 && !slices.ContainsFunc(own, e.accountsFor) {
				messages = append(messages, e.staleMessage())
			}
		}
	}
	slices.Sort(messages)
	return messages
}

// accountsFor reports whether the result is of a test that the entry names, or of a parent that could
// not start its subtests without a server.
func (e entry) accountsFor(r result) bool {
	full, partial := e.match(r.name)
	_, noServer := services.Wanted(r.reason)
	return full || partial && noServer
}
