package sqltest

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file makes every test check the statements for groups of rows. A broken one changes no
// result, because its rows are then written one by one.

// FailOnFallback fails the test if a group on db fails with a warning and its parts succeed. It
// ignores timeouts and outages, which an overloaded machine can cause at any time.
func FailOnFallback(t testing.TB, db *engine.Database) {
	var first sync.Map // from an operation to its first error
	fallback.Watch(db, func(g *fallback.Group) {
		if !db.Unavailable(g.Err) {
			first.LoadOrStore(g.Operation, g.Err)
		}
	})
	t.Cleanup(func() {
		for operation, err := range first.Range {
			if !fallbackAllowed(t.Name(), operation.(string)) {
				t.Errorf("%s: group failed but its parts succeeded: %v\nIf the test injects this fault, call sqltest.AllowFallbacks.", operation, err)
			}
		}
	})
}

// allowance is one call of [AllowFallbacks].
type allowance struct {
	test       string
	operations []string
}

var allowances sync.Map // a set of *allowance

// AllowFallbacks exempts the named operations, or all if none is named, from [FailOnFallback]. Call
// it if a fault affects only groups, or may end between a group and its parts. It covers the
// databases that t, its parents and its subtests open.
func AllowFallbacks(t testing.TB, operations ...string) {
	allowances.Store(&allowance{t.Name(), operations}, true)
}

func fallbackAllowed(test, operation string) bool {
	for key := range allowances.Range {
		a := key.(*allowance)
		related := strings.HasPrefix(test+"/", a.test+"/") || strings.HasPrefix(a.test, test+"/")
		if related && (len(a.operations) == 0 || slices.Contains(a.operations, operation)) {
			return true
		}
	}
	return false
}
