//go:build !basic

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const releasedCode = `package shop

func Price() int      { return 10 }
func Tax() int        { return 1 }
func Label() string   { return "cost" }
func Stock() []int    { return []int{1} }
func discount() int   { return 2 }
func fee() int        { return 3 }
`

const currentCode = `package shop

func Price() int      { return 10 }
func Tax() int        { return 2 }
func Label() string   { return "price" }
func Stock() []int    { return nil }
func charge() int     { return 3 }
`

const releasedTests = `package shop

import (
	"os"
	"strconv"
	"testing"
)

func expect(t *testing.T, ok bool) {
	if !ok {
		t.Fatal("unexpected value")
	}
}

func discountText() string { return strconv.Itoa(discount()) }

func TestStock(t *testing.T)    { expect(t, Stock()[0] == 1) }
func TestExit(t *testing.T)     { if Stock() == nil { os.Exit(1) } }
func TestPrice(t *testing.T)    { expect(t, Price() == 10) }
func TestTax(t *testing.T)      { t.Run("rate", func(t *testing.T) { expect(t, Tax() == 1) }) }
func TestLabel(t *testing.T)    { expect(t, Label() == "cost") }
func TestDiscount(t *testing.T) { expect(t, discountText() == "2") }
func TestFee(t *testing.T)      { expect(t, fee() == 3) }
func TestServer(t *testing.T)   { t.Skip("no server") }
`

func TestCompare_ListsChangedResults(t *testing.T) {
	t.Setenv("GOWORK", "")
	dir := t.TempDir()
	write := func(name, content string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644))
	}
	git := func(args ...string) {
		_, err := output(dir, "git", args...)
		require.NoError(t, err)
	}
	write("go.mod", "module shop\n\ngo 1.26\n")
	write("shop.go", releasedCode)
	write("shop_test.go", releasedTests)
	git("init")
	git("add", ".")
	git("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false", "commit", "-m", "Release")
	write("shop.go", currentCode)
	write("shop_test.go", "package shop\n")
	write("accepted", "# A comment.\nHEAD . TestLabel wording: clearer\nother . TestTax corrected: another release\nHEAD . fee renamed: charge\n")

	var out strings.Builder
	c := check{repository: dir, release: "HEAD", accepted: filepath.Join(dir, "accepted"), out: &out}
	require.ErrorContains(t, c.compare(), "results differ from HEAD")
	assert.Contains(t, out.String(), "DIFFERENT: . TestStock passed in HEAD; now: fail")
	assert.Contains(t, out.String(), "DIFFERENT: . TestExit passed in HEAD; now: crash")
	assert.Contains(t, out.String(), "DIFFERENT: . TestTax passed in HEAD; now: fail")
	assert.Contains(t, out.String(), "shop_test.go:11: unexpected value")
	assert.Contains(t, out.String(), "accepted: . TestLabel (wording: clearer)")
	assert.Contains(t, out.String(), "2 same, 1 accepted, 3 different, 1 not passing in the release, 1 not run")
}

func TestMixTrees_FollowsMovedPackages(t *testing.T) {
	const root = `import "github.com/settlemq/settle/`
	repository, released, mixed := t.TempDir(), t.TempDir(), t.TempDir()
	write := func(tree, name, content string) {
		path := filepath.Join(tree, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(content), 0o644))
	}
	_, err := output(repository, "git", "init")
	require.NoError(t, err)
	write(repository, "internal/testkit/sqltest/open.go", "current")
	write(repository, "internal/testkit/fakeclock/clock.go", "current")
	write(released, "internal/sqltest/open.go", root+`internal/fakeclock"`)
	write(released, "internal/fakeclock/clock.go", "released")
	write(released, "job/job_test.go", root+`internal/sqltest/reads"`)
	write(released, "sqlq/pool_test.go", root+`internal/admission"`)
	write(released, "sqlq/e2e_test.go", root+`internal/migrations"`)
	write(released, "sqlq/renamed_test.go", `import "old"`)

	require.NoError(t, mixTrees(repository, released, mixed))
	require.NoError(t, rename(filepath.Join(mixed, "sqlq"), map[string]string{`"old"`: `old "new"`}))
	for name, want := range map[string]string{
		"internal/testkit/sqltest/open.go":    root + `internal/testkit/fakeclock"`,
		"internal/testkit/fakeclock/clock.go": "current",
		"job/job_test.go":                     root + `internal/testkit/sqltest/reads"`,
		"sqlq/pool_test.go":                   root + `sqlq/internal/admission"`,
		"sqlq/e2e_test.go":                    root + `internal/migrations"`,
		"sqlq/renamed_test.go":                `import old "new"`,
	} {
		got, err := os.ReadFile(filepath.Join(mixed, name))
		require.NoError(t, err)
		assert.Equal(t, want, string(got), name)
	}
	assert.NoDirExists(t, filepath.Join(mixed, "internal/sqltest"))
}

func TestReadAccepted_RejectsOtherReasons(t *testing.T) {
	path := filepath.Join(t.TempDir(), "accepted")
	require.NoError(t, os.WriteFile(path, []byte("v1 . TestTax documented: see the upgrade guide\n"), 0o644))
	_, err := readAccepted(path, "v1")
	assert.ErrorContains(t, err, "accepted:1: expected")
}
