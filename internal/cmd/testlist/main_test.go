package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

const repository = "../../.."

// inModule copies the module in testdata to a new working directory.
func inModule(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("testdata/module")))
	t.Chdir(dir)
	t.Setenv("GOWORK", "off")
	t.Setenv(services.BasicVariable, "")
	t.Setenv("SETTLE_REQUIRE_SERVICES", "")
	require.NoError(t, os.WriteFile("go.mod", []byte("module m\n\ngo 1.27\n"), 0o600))
}

// runModule runs testlist, and returns its exit code, its output and the rows of its times file.
func runModule(t *testing.T, args ...string) (code int, output string, rows [][]string) {
	path := filepath.Join(t.TempDir(), "new", "times.tsv")
	var out strings.Builder
	code, err := run(append([]string{"-times=" + path, "-vet=off"}, args...), &out)
	require.NoError(t, err)
	content, err := os.ReadFile(path)
	require.NoError(t, err, out.String())
	for line := range strings.Lines(string(content)) {
		rows = append(rows, strings.Split(line, "\t"))
	}
	return code, out.String(), rows
}

// names returns "PACKAGE TEST" for the rows of one kind.
func names(rows [][]string, kind string) []string {
	var all []string
	for _, row := range rows {
		if row[0] == kind {
			all = append(all, strings.TrimSpace(row[4]+" "+row[5]))
		}
	}
	return all
}

func TestBasic_OmitsExtendedTestsAndPackages(t *testing.T) {
	inModule(t)
	code, output, rows := runModule(t, "--", "./...")
	require.Zero(t, code, output)
	assert.NotContains(t, output, cpuPrefix)
	assert.ElementsMatch(t, []string{"m/basic", "m/extended"}, names(rows, "package"))
	assert.True(t, strings.HasSuffix(output, "3 passed, 0 failed, 0 skipped\n"), output)

	code, output, rows = runModule(t, "-basic", "--", "./extended", "./...")
	require.Zero(t, code, output)
	assert.Equal(t, []string{"m/basic"}, names(rows, "package"))
	assert.Contains(t, output, "skipped 1: runs in make check\n")
	assert.True(t, strings.HasSuffix(output, "1 passed, 0 failed, 1 skipped\n"), output)
}

func TestBasic_NamesTheSuiteOfAnExtendedPackage(t *testing.T) {
	inModule(t)
	var out strings.Builder
	code, err := run([]string{"-basic", "--", "./extended"}, &out)
	require.NoError(t, err)
	assert.Zero(t, code)
	assert.Contains(t, out.String(), "run in make check")
}

func TestBasic_FailsForAMisspelledPackage(t *testing.T) {
	inModule(t)
	code, output, _ := runModule(t, "-basic", "--", "./basic", "./misspelled")
	assert.Equal(t, 1, code, output)
}

func TestWrapper_ReportsFailureAndCPUTime(t *testing.T) {
	inModule(t)
	t.Setenv("FAIL_AFTER_WORK", "1")
	code, output, rows := runModule(t, "-run=TestSerial", "./basic")
	assert.Equal(t, 1, code)
	assert.Contains(t, output, "failed on request")
	assert.True(t, strings.HasSuffix(output, "0 passed, 1 failed, 0 skipped\n"), output)
	last := rows[len(rows)-1]
	assert.Equal(t, []string{"package", "fail"}, last[:2])
	assert.NotContains(t, []string{"", "0.00"}, last[3], "CPU seconds")
}
