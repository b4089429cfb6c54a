package docs

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/types"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// readerModule is the prefix with which a page imports its own packages.
const readerModule = "example.com/shop/"

// Each Go block that is a whole file is type-checked with the other files of its page.
// scripts/compat.sh also runs this test on the pages of the last release.
func TestPrograms_Compile(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	files, _ := goBlocks(t)
	c := newCompiler(t, files)
	pages := map[string]program{}
	for _, f := range files {
		if pages[f.page] == nil {
			pages[f.page] = program{}
		}
		require.Regexp(t, `^// [\w/]+\.go\n`, f.code, "%s:%d: a Go file starts with its name", f.page, f.line)
		pages[f.page][fileName(f)] = f
	}
	pages["production.md"]["db.go"] = pages["tutorial.md"]["db.go"]

	var errs []error
	for _, f := range files {
		p := maps.Clone(pages[f.page])
		p[fileName(f)] = f // a page can show several versions of a file
		_, err := c.checkPackage(p, path.Dir(fileName(f)))
		errs = append(errs, err)
	}
	reportOnce(t, errs)

	_, err := c.checkPackage(program{"main.go": {page: "wrong.md", line: 7, code: "package main\nvar _ = absent"}}, ".")
	require.ErrorContains(t, err, "wrong.md:8: undefined: absent")
}

// program has the files of a page by name.
type program map[string]fragment

func fileName(f fragment) string {
	first, _, _ := strings.Cut(f.code, "\n")
	return strings.TrimPrefix(first, "// ")
}

// checkPackage type-checks the files of p that are in dir.
func (c *compiler) checkPackage(p program, dir string) (*types.Package, error) {
	var files []*ast.File
	for _, name := range slices.Sorted(maps.Keys(p)) {
		if f := p[name]; path.Dir(name) == dir {
			file, err := parser.ParseFile(c.files, f.page, fmt.Sprintf("//line %s:%d\n%s", path.Base(f.page), f.line, f.code), 0)
			if err != nil {
				return nil, err
			}
			files = append(files, file)
		}
	}
	var errs []error
	config := types.Config{Error: func(err error) { errs = append(errs, err) }}
	config.Importer = importerFunc(func(path string) (*types.Package, error) {
		if dir, own := strings.CutPrefix(path, readerModule); own {
			return c.checkPackage(p, dir)
		}
		return c.packages.Import(path)
	})
	pkg, _ := config.Check(readerModule+dir, c.files, files, nil) // config.Error has the errors
	return pkg, errors.Join(errs...)
}

type importerFunc func(path string) (*types.Package, error)

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path) }
