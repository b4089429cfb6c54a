package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var testFunction = regexp.MustCompile(`(?m)^func (Test\w*)\(\w+ \*testing\.T\)`)

// testNames returns the selected top-level tests in a directory.
func testNames(dir string, selected *regexp.Regexp) ([]string, error) {
	paths, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return nil, err
	}
	var names []string
	for _, path := range paths {
		source, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		for _, match := range testFunction.FindAllSubmatch(source, -1) {
			if selected.Match(match[1]) {
				names = append(names, string(match[1]))
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// result is how a top-level test ended.
type result struct {
	action string // "pass", "fail", "skip" or "crash"
	output string // of the test and those of its subtests that did not pass
}

// runTests returns a result for each of the named tests. A panic ends the test binary, so the tests
// that it leaves without a result run again.
func runTests(tree, pkg string, names []string) (map[string]result, error) {
	results := map[string]result{}
	for remaining := slices.Clone(names); len(remaining) > 0; {
		pattern := "^(" + strings.Join(remaining, "|") + ")$"
		events, err := output(tree, "go", "test", "-json", "-count=1", "-vet=off", "-parallel=6", "-timeout=30m",
			allErrors, "-run", pattern, "./"+pkg)
		ended := readResults(events)
		if len(ended) == 0 {
			return nil, fmt.Errorf("the tests did not start: %w\n%s", err, events)
		}
		remaining = slices.DeleteFunc(remaining, func(name string) bool {
			r, ok := ended[name]
			if ok {
				results[name] = r
			}
			return ok
		})
	}
	return results, nil
}

// readResults returns the top-level tests that ended in the output of go test -json. If none did,
// the binary crashed, and the test with the last event is blamed.
func readResults(events string) map[string]result {
	results := map[string]result{}
	printed := map[string]string{}
	var last string
	for line := range strings.Lines(events) {
		var e struct{ Action, Test, Output string }
		if json.Unmarshal([]byte(line), &e) != nil || e.Test == "" {
			continue
		}
		last = e.Test
		top, _, isSubtest := strings.Cut(e.Test, "/")
		switch {
		case e.Action == "output" && !strings.HasPrefix(e.Output, "=== "):
			printed[e.Test] += e.Output
		case e.Action == "fail" && isSubtest:
			printed[top] += printed[e.Test]
		case !isSubtest && slices.Contains([]string{"pass", "fail", "skip"}, e.Action):
			results[top] = result{action: e.Action, output: printed[top]}
		}
	}
	if len(results) == 0 && last != "" {
		top, _, _ := strings.Cut(last, "/")
		results[top] = result{action: "crash", output: printed[last]}
	}
	return results
}
