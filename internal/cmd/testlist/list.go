package main

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

// section is the part of a list about one package.
type section struct {
	dir        string // relative to the working directory
	entries    []entry
	exceptions []entry
	names      []string // of all top-level tests in the package
}

// entry is one line of a list.
type entry struct {
	position string // file:line
	text     string
	selector string           // the text before the first slash
	subtests []*regexp.Regexp // one for each level below the selected tests
	tests    []string         // the top-level tests that selector stands for
}

// wholePackage is the selector of every test in a package.
const wholePackage = "*"

// readList parses a list, and resolves its selectors against the test files of each package.
func readList(path string) ([]*section, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var sections []*section
	for i, line := range strings.Split(string(content), "\n") {
		position := fmt.Sprintf("%s:%d", path, i+1)
		switch line = strings.TrimSpace(line); {
		case line == "" || strings.HasPrefix(line, "#"):
		case strings.HasPrefix(line, "[") && strings.HasSuffix(line, "]"):
			dir := line[1 : len(line)-1]
			if slices.ContainsFunc(sections, func(s *section) bool { return s.dir == dir }) {
				return nil, fmt.Errorf("%s: %s appears twice; merge the sections", position, line)
			}
			sections = append(sections, &section{dir: dir})
		case len(sections) == 0:
			return nil, fmt.Errorf("%s: %s has no package; put a line such as [rabbit] above it", position, line)
		default:
			if err := sections[len(sections)-1].add(position, line); err != nil {
				return nil, fmt.Errorf("%s: %w", position, err)
			}
		}
	}
	for _, s := range sections {
		if err := s.resolve(); err != nil {
			return nil, fmt.Errorf("%s: [%s]: %w", path, s.dir, err)
		}
	}
	return sections, nil
}

func (s *section) add(position, line string) error {
	if name, ok := strings.CutPrefix(line, "!"); ok {
		s.exceptions = append(s.exceptions, entry{position: position, text: line, selector: name})
		return nil
	}
	levels := strings.Split(line, "/")
	e := entry{position: position, text: line, selector: levels[0]}
	if e.selector == wholePackage && len(levels) > 1 {
		return fmt.Errorf("%s would run the tests without such a subtest twice; select them by their helper", line)
	}
	for _, level := range levels[1:] {
		pattern, err := regexp.Compile("^(?:" + level + ")$")
		if err != nil {
			return err
		}
		e.subtests = append(e.subtests, pattern)
	}
	s.entries = append(s.entries, e)
	return nil
}

// resolve fills in the tests of each entry. An exception gets its test only if it has an effect.
func (s *section) resolve() error {
	functions, err := findTests(s.dir)
	if err != nil {
		return err
	}
	for _, f := range functions {
		s.names = append(s.names, f.name)
		exception := slices.IndexFunc(s.exceptions, func(e entry) bool { return e.selector == f.name })
		for i := range s.entries {
			switch e := &s.entries[i]; {
			case e.selector == f.name:
				e.tests = append(e.tests, f.name)
			case !f.inGroup(e.selector):
			case exception >= 0:
				s.exceptions[exception].tests = []string{f.name}
			default:
				e.tests = append(e.tests, f.name)
			}
		}
	}
	return nil
}

// unused returns the lines that select no test function.
func (s *section) unused() []entry {
	all := slices.Concat(s.entries, s.exceptions)
	return slices.DeleteFunc(all, func(e entry) bool { return len(e.tests) > 0 })
}

// whole reports whether the section names every test of its package.
func (s *section) whole() bool {
	return len(s.exceptions) == 0 && slices.ContainsFunc(s.entries, func(e entry) bool { return e.selector == wholePackage })
}

// match reports whether the entry names a test or one of its parents (full), or whether the test is a
// parent of what the entry names (partial).
func (e entry) match(name string) (full, partial bool) {
	levels := strings.Split(name, "/")
	if !slices.Contains(e.tests, levels[0]) {
		return false, false
	}
	for i, pattern := range e.subtests {
		if i+1 == len(levels) {
			return false, true
		}
		if !pattern.MatchString(levels[i+1]) {
			return false, false
		}
	}
	return true, false
}

func (e entry) staleMessage() string {
	return fmt.Sprintf("%s: %s matches no test; correct or remove the line", e.position, e.text)
}
