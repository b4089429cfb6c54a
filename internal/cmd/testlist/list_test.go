package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	repository   = "../../.."
	extendedList = "internal/cmd/testlist/extended.txt"
	repeatsList  = "internal/cmd/testlist/repeats.txt"
)

// inModule copies the module in testdata to a new working directory, and writes list.txt there.
func inModule(t *testing.T, list string) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS("testdata/module")))
	t.Chdir(dir)
	t.Setenv("GOWORK", "off")
	t.Setenv("SETTLE_REQUIRE_SERVICES", "")
	require.NoError(t, os.WriteFile("go.mod", []byte("module m\n\ngo 1.26\n"), 0o600))
	require.NoError(t, os.WriteFile("list.txt", []byte(list), 0o600))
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

func TestList_PutsEachTestInExactlyOneRun(t *testing.T) {
	inModule(t, `
[divided]
eachServer()/mysql/row_lock
eachServer()/mariadb
!TestException
TestOverlap/mysql
slow_test.go
TestSerial
[whole]
*
`)
	rows := make(map[string][][]string)
	for _, flag := range []string{"-count=1", "-except=list.txt", "-only=list.txt"} {
		code, output, written := runModule(t, flag, "--", "./...")
		require.Zero(t, code, output)
		assert.NotContains(t, output, cpuPrefix)
		rows[flag] = written
	}
	first := names(rows["-except=list.txt"], "test")
	second := names(rows["-only=list.txt"], "test")
	assert.ElementsMatch(t, names(rows["-count=1"], "test"), slices.Concat(first, second))
	assert.ElementsMatch(t, []string{
		"m/divided TestParallel/mysql/row_lock",
		"m/divided TestParallel/mariadb/lease",
		"m/divided TestParallel/mariadb/row_lock",
		"m/divided TestOverlap/mysql/lease",
		"m/divided TestOverlap/mysql/row_lock",
		"m/divided TestOverlap/mariadb/lease",
		"m/divided TestOverlap/mariadb/row_lock",
		"m/divided TestSerial",
		"m/divided TestSlow",
		"m/divided Example",
		"m/whole TestSerial",
	}, second)

	assert.Equal(t, []string{"m/divided", "m/unlisted"}, slices.Sorted(slices.Values(names(rows["-except=list.txt"], "package"))))
	assert.Equal(t, []string{"m/divided", "m/whole"}, slices.Sorted(slices.Values(names(rows["-only=list.txt"], "package"))))
}

func TestList_SecondListIsLeftOutOfBothRuns(t *testing.T) {
	inModule(t, "[divided]\nTestParallel/mariadb")
	require.NoError(t, os.WriteFile("repeats.txt", []byte("[divided]\nTestParallel/.*/row_lock"), 0o600))
	for flag, want := range map[string]string{"-except=list.txt": "mysql", "-only=list.txt": "mariadb"} {
		code, output, rows := runModule(t, "-except=repeats.txt", flag, "--", "./divided")
		require.Zero(t, code, output)
		ran := slices.DeleteFunc(names(rows, "test"), func(name string) bool { return !strings.Contains(name, "TestParallel/") })
		assert.Equal(t, []string{"m/divided TestParallel/" + want + "/lease"}, ran)
	}
}

func TestList_StaleEntryFailsTheRun(t *testing.T) {
	inModule(t, `[divided]
TestParallel/mariadb
TestParallel/oracle
TestRemoved
!TestSerial
TestWithoutServer/unknown
`)
	code, output, _ := runModule(t, "-only=list.txt", "--", "./divided")
	assert.Equal(t, 1, code)
	assert.Contains(t, output, "FAIL: list.txt:3: TestParallel/oracle matches no test; correct or remove the line\n"+
		"FAIL: list.txt:4: TestRemoved matches no test; correct or remove the line\n"+
		"FAIL: list.txt:5: !TestSerial matches no test; correct or remove the line\n"+
		"1 passed, 0 failed, 1 skipped\n")
	assert.NotContains(t, output, "list.txt:2")
}

func TestList_RejectsInvalidLines(t *testing.T) {
	for list, want := range map[string]string{
		"TestA":               "list.txt:1: TestA has no package",
		"[a]\n[a]":            "list.txt:2: [a] appears twice",
		"[a]\nTestA/(":        "list.txt:2: error parsing regexp",
		"[a]\n\n*/mariadb":    "list.txt:3: */mariadb would run the tests without such a subtest twice",
		"[removed]\nTestGone": "list.txt: [removed]: no test files",
	} {
		path := filepath.Join(t.TempDir(), "list.txt")
		require.NoError(t, os.WriteFile(path, []byte(list), 0o600))
		_, err := readList(path)
		assert.ErrorContains(t, err, want)
	}
}

func TestWrapper_ReportsFailureAndCPUTime(t *testing.T) {
	inModule(t, "")
	t.Setenv("FAIL_AFTER_WORK", "1")
	code, output, rows := runModule(t, "./unlisted")
	assert.Equal(t, 1, code)
	assert.Contains(t, output, "failed on request")
	assert.True(t, strings.HasSuffix(output, "0 passed, 1 failed, 0 skipped\n"), output)
	last := rows[len(rows)-1]
	assert.Equal(t, []string{"package", "fail"}, last[:2])
	assert.NotContains(t, []string{"", "0.00"}, last[3], "CPU seconds")
}

// make test-extended also checks the subtests, which only a run reveals.
func TestExtendedList_NamesExistingTests(t *testing.T) {
	t.Chdir(repository)
	sections, err := readList(extendedList)
	require.NoError(t, err)
	require.NotEmpty(t, sections)
	repeats, err := readList(repeatsList)
	require.NoError(t, err)
	for _, s := range slices.Concat(sections, repeats) {
		for _, e := range s.unused() {
			t.Error(e.staleMessage())
		}
	}
}

// Together with TestList_PutsEachTestInExactlyOneRun, this shows that CI runs every test once,
// except for the repeats, which the long suite runs.
func TestTargets_DivideAllPackagesByOneList(t *testing.T) {
	t.Chdir(repository)
	for target, want := range map[string][]string{
		"test":            {"-except=" + repeatsList, "-except=" + extendedList},
		"test-extended":   {"-except=" + repeatsList, "-only=" + extendedList},
		"test EXTENDED=1": {"-except=" + repeatsList},
		"test-all":        nil,
	} {
		recipe := suiteCommand(t, target)
		words := strings.Fields(recipe)
		assert.Equal(t, want, regexp.MustCompile(`-(except|only)=\S+`).FindAllString(recipe, -1), target)
		assert.Equal(t, "work", words[len(words)-1], "make %s covers every package in go.work", target)
	}
	script, err := os.ReadFile(".ci/run")
	require.NoError(t, err)
	assert.Regexp(t, `(?m)^[^#]*make test EXTENDED=1$`, string(script))
	assert.Regexp(t, `(?m)^export CI=true$`, string(script))
}
