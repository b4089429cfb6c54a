package services

import (
	"os"
	"testing"
)

// This file has the declarations of a test's tier. A test without one runs in every suite.

// BasicVariable is the environment variable that `make test` sets to 1.
const BasicVariable = "SETTLE_TEST_BASIC"

// Extended skips the test in `make test`, and leaves it to `make check`. Use it for a test that is slow,
// repeats another, or needs a server that `make test` does not start.
//
// To spare `make test` the build of a whole package, give its test files the constraint !basic instead.
func Extended(t testing.TB) {
	t.Helper()
	if os.Getenv(BasicVariable) == "1" {
		t.Skip("runs in make check")
	}
}

// All reports whether this is `make test-all`.
func All() bool { return os.Getenv("SETTLE_TEST_ALL") == "1" }

// TestAll skips the test unless `make test-all` runs it. Use it for long tests, and for versions and
// combinations that `make check` omits.
func TestAll(t testing.TB) {
	t.Helper()
	if !All() {
		t.Skip("runs in make test-all (SETTLE_TEST_ALL=1)")
	}
}

// Tiers maps variants of a test, such as its databases, to Extended or TestAll. A variant without an
// entry has the tier of its test, so a nil map skips nothing.
type Tiers map[string]func(testing.TB)

// Declare skips the subtest of a variant if this run omits its tier.
func (tiers Tiers) Declare(t testing.TB, variant string) {
	t.Helper()
	if declare := tiers[variant]; declare != nil {
		declare(t)
	}
}
