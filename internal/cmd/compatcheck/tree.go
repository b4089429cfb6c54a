package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// testFile matches the files that belong to a release's tests: test files, their data, and the
// packages that only tests import.
var testFile = regexp.MustCompile(`_test\.go$|(^|/)testdata/|^internal/testkit/(faults|memtest|publishlog|services|sqltest)/`)

// unpublished matches the directories of packages that the compatibility promise does not cover.
var unpublished = regexp.MustCompile(`(^|/)internal(/|$)|^(docs|examples)(/|$)`)

// exportRelease writes the files of a commit to dir.
func exportRelease(repository, commit, dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	archive := dir + ".tar"
	if _, err := output(repository, "git", "archive", "-o", archive, commit); err != nil {
		return err
	}
	_, err := output(dir, "tar", "-xf", archive)
	return err
}

// mixTrees writes the working tree to dir, with the release's tests in place of its own.
func mixTrees(repository, released, dir string) error {
	listed, err := output(repository, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return err
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(listed, "\x00"), "\x00") {
		if testFile.MatchString(name) {
			continue
		}
		err := copyFile(filepath.Join(repository, name), filepath.Join(dir, name), strings.Clone)
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // git also lists deleted files
			return err
		}
	}
	return fs.WalkDir(os.DirFS(released), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !testFile.MatchString(followMoves(name)) {
			return err
		}
		return copyFile(filepath.Join(released, name), filepath.Join(dir, followMoves(name)), followMoves)
	})
}

// copyFile copies a file. The source of a Go file passes through edit.
func copyFile(from, to string, edit func(string) string) error {
	content, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if filepath.Ext(from) == ".go" {
		content = []byte(edit(string(content)))
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	return os.WriteFile(to, content, 0o644)
}

// publicPackages returns the directories of the published packages in a tree.
func publicPackages(tree string) ([]string, error) {
	tree, err := filepath.EvalSymlinks(tree)
	if err != nil {
		return nil, err
	}
	listed, err := output(tree, "go", "list", "-f", "{{.Dir}}", "work")
	if err != nil {
		return nil, err
	}
	var dirs []string
	for line := range strings.Lines(listed) {
		dir, err := filepath.Rel(tree, strings.TrimSpace(line))
		if err != nil {
			return nil, err
		}
		if !unpublished.MatchString(filepath.ToSlash(dir)) {
			dirs = append(dirs, dir)
		}
	}
	return dirs, nil
}

// output runs a command in dir and returns its standard output, also if the command fails.
func output(dir, name string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s %s: %w\n%s", name, args[0], err, &stderr)
	}
	return string(out), err
}
