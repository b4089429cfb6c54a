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
	filters  map[string]string   // -test.skip or -test.run, by directory
	sections map[string]*section // by import path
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

// selectTests applies the list to the packages. A package without a selected test is not even built.
func selectTests(o options) (selection, error) {
	sections, err := readList(o.list)
	if err != nil {
		return selection{}, err
	}
	packages, err := listPackages(o.packages...)
	if err != nil {
		return selection{}, err
	}
	selected := selection{filters: make(map[string]string), sections: make(map[string]*section)}
	for _, p := range packages {
		s := new(section)
		if i := slices.IndexFunc(sections, func(s *section) bool { return sameDirectory(s.dir, p.dir) }); i >= 0 {
			s = sections[i]
		}
		selected.sections[p.path] = s
		switch pattern := s.pattern(); {
		case o.only && pattern == "", !o.only && s.whole():
			continue
		case pattern == "" || s.whole():
		case o.only:
			selected.filters[p.dir] = "-test.run=" + pattern
		default:
			selected.filters[p.dir] = "-test.skip=" + pattern
		}
		selected.packages = append(selected.packages, p.path)
	}
	return selected, nil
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
