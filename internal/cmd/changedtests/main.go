// Command changedtests prints the tests that make stress repeats, as a directory and a name per line.
// These are the tests whose code differs from a commit, and up to 20 tests that use a changed helper.
// It includes uncommitted changes, and ignores comments.
//
// Usage, from the root of the repository:
//
//	changedtests COMMIT
package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// maxUsers limits the tests that are selected only for a helper, which hundreds of tests may use.
const maxUsers = 20

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: changedtests COMMIT")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "changedtests:", err)
		os.Exit(1)
	}
}

func run(base string, out io.Writer) error {
	code, err := readTestCode()
	if err != nil {
		return err
	}
	changed, err := changedSince(base, code)
	if err != nil {
		return err
	}
	for _, test := range selectTests(code, changed) {
		fmt.Fprintf(out, "./%s %s\n", test.dir, test.name)
	}
	return nil
}

// changedSince returns the declarations whose text their package did not have in a commit.
func changedSince(base string, code *testCode) ([]*declaration, error) {
	modified, err := gitFiles("diff", "--name-only", "--no-renames", "--diff-filter=a", base)
	if err != nil {
		return nil, err
	}
	type version struct{ dir, text string }
	known := make(map[version]bool)
	for _, path := range modified {
		source, err := git("show", base+":"+path)
		if err != nil {
			return nil, err
		}
		old, err := parseFile(path, source)
		if err != nil {
			return nil, err
		}
		for _, d := range old.declarations {
			known[version{d.dir, d.text}] = true
		}
	}
	inBase, err := git("ls-tree", "-r", "-z", "--name-only", base)
	if err != nil {
		return nil, err
	}
	unmodified := make(map[string]bool)
	for path := range strings.SplitSeq(inBase, "\x00") {
		unmodified[path] = !slices.Contains(modified, path)
	}
	return slices.DeleteFunc(slices.Clone(code.declarations), func(d *declaration) bool {
		return unmodified[d.path] || known[version{d.dir, d.text}]
	}), nil
}

// selectTests returns the changed tests, followed by users of the changed helpers. The helpers take
// turns, so that a popular one leaves places for the others.
func selectTests(code *testCode, changed []*declaration) []*declaration {
	var selected []*declaration
	var users [][]*declaration
	for _, d := range changed {
		if d.isTest {
			selected = append(selected, d)
		} else {
			users = append(users, code.testsUsing(d))
		}
	}
	limit := len(selected) + maxUsers
	for len(users) > 0 && len(selected) < limit {
		tests := slices.DeleteFunc(users[0], func(d *declaration) bool { return slices.Contains(selected, d) })
		users = users[1:]
		if len(tests) > 0 {
			selected = append(selected, tests[0])
			users = append(users, tests[1:])
		}
	}
	return selected
}

// gitFiles returns the Go files that a git command lists, except for test data.
func gitFiles(args ...string) ([]string, error) {
	listed, err := git(append(args, "-z", "--", "*.go", ":!*testdata/*")...)
	return strings.FieldsFunc(listed, func(r rune) bool { return r == 0 }), err
}

func git(args ...string) (string, error) {
	cmd := exec.Command("git", args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w", args[0], err)
	}
	return string(out), nil
}
