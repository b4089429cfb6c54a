package docs

import (
	"errors"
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
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// readerFile declares the names that the fragments assume the reader to have.
const readerFile = "testdata/reader.go"

var (
	wholeProgram = regexp.MustCompile(`(?m)^package \w+$`)
	importBlock  = regexp.MustCompile(`(?ms)^import \(\n(.*?)^\)$`)
	importLine   = regexp.MustCompile(`(?m)^\t(?:\w+ )?"(.+)"`)
	// declaration matches an import block or a function that is declared at the top level.
	declaration = regexp.MustCompile(`(?m)^(?:import \(|func .*\{)$(?s:.*?)^[)}]$|^func .*\}.*$|^type \w+ struct\{.*\}$`)
	// localNames matches a function of the reader's file that applies to one page or section.
	localNames = regexp.MustCompile(`(?ms)^// (\S+\.md\S*)\nfunc _\(\) \{\n(.*?)^\}$`)
)

// fragment is a Go block of the manual.
type fragment struct {
	page    string
	section string // the page and the anchor of the last heading
	line    int
	code    string
}

// Each Go block that is not a whole file is type-checked with the names in readerFile.
// scripts/compat.sh also runs this test on the pages of the last release.
func TestFragments_Compile(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	_, fragments := goBlocks(t)
	c := newCompiler(t, fragments)
	var errs []error
	for _, f := range fragments {
		errs = append(errs, c.check(f))
	}
	reportOnce(t, errs)
	if t.Failed() {
		t.Log("a fragment can also use the names in", readerFile)
	}

	for code, want := range map[string]string{
		`a.Queue("emails")`:                   "not enough arguments",
		`app.Config{Prefix: "billing_"}`:      "unknown field Prefix",
		`deadletter.Of(a.Queue("emails", 8))`: "cannot use",
		`settle.Options{Timeout: ...}`:        "expected operand",
	} {
		assert.ErrorContains(t, c.check(fragment{page: "wrong.md", line: 1, code: code}), want)
	}
}

// reportOnce fails the test with the distinct lines of errs, which may be nil. Blocks that share a
// file share its errors.
func reportOnce(t *testing.T, errs []error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		lines := slices.Sorted(strings.SplitSeq(err.Error(), "\n"))
		t.Error("these lines do not compile:\n" + strings.Join(slices.Compact(lines), "\n"))
	}
}

// goBlocks returns the Go blocks of the README and the manual: the whole files, and the others.
func goBlocks(t *testing.T) (files, fragments []fragment) {
	pages, err := filepath.Glob("*.md")
	require.NoError(t, err)
	for _, page := range append(pages, "../README.md") {
		for _, f := range fragmentsOf(page, read(t, page)) {
			if wholeProgram.MatchString(f.code) {
				files = append(files, f)
			} else {
				fragments = append(fragments, f)
			}
		}
	}
	require.NotEmpty(t, files)
	require.NotEmpty(t, fragments)
	return files, fragments
}

func fragmentsOf(page, text string) (fragments []fragment) {
	for _, at := range fenced.FindAllStringSubmatchIndex(text, -1) {
		before := text[:at[4]]
		f := fragment{page: page, line: strings.Count(before, "\n") + 1, code: text[at[4]:at[5]]}
		if text[at[2]:at[3]] != "go" {
			continue
		}
		for _, h := range heading.FindAllStringSubmatch(fenced.ReplaceAllString(text[:at[0]], ""), -1) {
			f.section = page + "#" + anchorOf(h[1])
		}
		fragments = append(fragments, f)
	}
	return fragments
}

// compiler type-checks fragments against the packages of the workspace.
type compiler struct {
	files    *token.FileSet
	packages types.Importer
	reader   *ast.File
	imports  string            // the reader's import lines
	locals   map[string]string // statements, by page or section
}

func newCompiler(t *testing.T, fragments []fragment) *compiler {
	text := read(t, readerFile)
	c := &compiler{files: token.NewFileSet(), imports: importBlock.FindStringSubmatch(text)[1], locals: map[string]string{}}
	for _, m := range localNames.FindAllStringSubmatch(text, -1) {
		c.locals[m[1]] = m[2]
	}
	var err error
	c.reader, err = parser.ParseFile(c.files, readerFile, text, 0)
	require.NoError(t, err)

	for _, f := range fragments {
		text += importBlock.FindString(f.code) + "\n"
	}
	args := []string{"list", "-export", "-f", "{{.ImportPath}} {{.Export}}"}
	for _, block := range importBlock.FindAllString(text, -1) {
		for _, m := range importLine.FindAllStringSubmatch(block, -1) {
			if !strings.HasPrefix(m[1], readerModule) {
				args = append(args, m[1])
			}
		}
	}
	list := exec.CommandContext(t.Context(), "go", args...)
	list.Stderr = t.Output()
	out, err := list.Output()
	require.NoError(t, err)
	exports := map[string]string{}
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[path] = file
	}
	c.packages = importer.ForCompiler(c.files, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	return c
}

// check compiles f as the body of a function that returns an error, or else of a handler.
func (c *compiler) check(f fragment) error {
	err := c.checkReturning(f, "error")
	if err != nil && c.checkReturning(f, "settle.Outcome") == nil {
		return nil
	}
	return err
}

func (c *compiler) checkReturning(f fragment, result string) error {
	file, err := parser.ParseFile(c.files, f.page, c.source(f, result), 0)
	if err != nil {
		return err
	}
	var errs []error
	config := types.Config{Importer: c.packages, Error: func(err error) {
		if !strings.Contains(err.Error(), "not used") { // a fragment shows values without their use
			errs = append(errs, err)
		}
	}}
	_, _ = config.Check("reader", c.files, []*ast.File{c.reader, file}, nil) // config.Error has the errors
	return errors.Join(errs...)
}

// source returns a file in which the declarations of f are at the top level, and its statements in a
// function. Both keep their line numbers.
func (c *compiler) source(f fragment, result string) string {
	var declarations strings.Builder
	for _, at := range declaration.FindAllStringIndex(f.code, -1) {
		fmt.Fprintf(&declarations, "//line %s:%d\n%s\n", f.page, f.line+strings.Count(f.code[:at[0]], "\n"), f.code[at[0]:at[1]])
	}
	statements := declaration.ReplaceAllStringFunc(f.code, func(s string) string { return strings.Repeat("\n", strings.Count(s, "\n")) })
	imports := c.imports
	for _, line := range importLine.FindAllString(importBlock.FindString(f.code), -1) {
		imports = strings.Replace(imports, line, "", 1)
	}
	return fmt.Sprintf("package reader\nimport (\n%s)\n%s\nfunc _() %s {\n%s{\n%s{\n//line %s:%d\n%s\n}}\npanic(0)\n}",
		imports, &declarations, result, c.locals[f.page], c.locals[f.section], f.page, f.line, statements)
}
