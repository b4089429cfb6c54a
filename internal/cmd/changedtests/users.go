package main

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
)

// testCode is the code of the test files, and of the packages that only tests import.
type testCode struct {
	declarations []*declaration
	mentioning   map[string][]*declaration
	imports      map[string][]string // by directory, including those of test files
}

func readTestCode() (*testCode, error) {
	paths, err := gitFiles("ls-files", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return nil, err
	}
	var files []*file
	for _, name := range paths {
		source, err := os.ReadFile(name)
		if errors.Is(err, fs.ErrNotExist) { // git also lists deleted files
			continue
		}
		if err != nil {
			return nil, err
		}
		f, err := parseFile(name, string(source))
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	product := productPackages(files)
	code := &testCode{mentioning: make(map[string][]*declaration), imports: make(map[string][]string)}
	for _, f := range files {
		if f.isTest || !product[f.dir] {
			code.add(f)
		}
	}
	return code, nil
}

// productPackages returns the directories of the public packages that do not import testing, and of
// everything that they import.
func productPackages(files []*file) map[string]bool {
	imports := make(map[string][]string)
	for _, f := range files {
		if !f.isTest {
			imports[f.dir] = append(imports[f.dir], f.imports...)
		}
	}
	product := make(map[string]bool)
	var include func(dir string)
	include = func(dir string) {
		if product[dir] {
			return
		}
		product[dir] = true
		for _, imported := range imports[dir] {
			include(imported)
		}
	}
	for dir := range imports {
		internal := slices.Contains(strings.Split(dir, "/"), "internal")
		if !internal && !slices.Contains(imports[dir], "testing") {
			include(dir)
		}
	}
	return product
}

func (code *testCode) add(f *file) {
	code.imports[f.dir] = append(code.imports[f.dir], f.imports...)
	code.declarations = append(code.declarations, f.declarations...)
	for _, d := range f.declarations {
		for name := range d.mentions {
			code.mentioning[name] = append(code.mentioning[name], d)
		}
	}
}

// testsUsing returns the tests that use a helper: first directly, then through other helpers.
func (code *testCode) testsUsing(helper *declaration) []*declaration {
	var tests []*declaration
	seen := map[*declaration]bool{helper: true}
	for queue := []*declaration{helper}; len(queue) > 0; queue = queue[1:] {
		for _, user := range code.directUsers(queue[0]) {
			switch {
			case seen[user]:
			case user.isTest:
				tests = append(tests, user)
			default:
				queue = append(queue, user)
			}
			seen[user] = true
		}
	}
	return tests
}

// directUsers compares names only, so it can confuse a method with another of the same name.
func (code *testCode) directUsers(helper *declaration) []*declaration {
	var users []*declaration
	for _, d := range code.mentioning[helper.name] {
		if d.dir == helper.dir {
			users = append(users, d)
		}
	}
	if strings.HasSuffix(helper.path, "_test.go") {
		return users
	}
	qualified := helper.name
	if !strings.HasPrefix(qualified, ".") {
		qualified = path.Base(helper.dir) + "." + helper.name
	}
	for _, d := range code.mentioning[qualified] {
		if slices.Contains(code.imports[d.dir], helper.dir) {
			users = append(users, d)
		}
	}
	return users
}
