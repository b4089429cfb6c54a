package schema

import (
	"context"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Plain provides defaults for the methods of [Dialect] and [Server] that few databases need. A
// dialect embeds it and overrides the methods that differ.
type Plain struct{}

// OneName implements [Dialect]: it returns the names unchanged.
func (Plain) OneName(schema, table string) (string, string) { return schema, table }

// WithIDs implements [Dialect].
func (Plain) WithIDs() string { return "" }

// Home implements [Dialect]: it returns no schema.
func (Plain) Home(context.Context, driver.Execer, string) (string, error) { return "", nil }

// Index implements [Dialect]: it names no index.
func (Plain) Index(context.Context, driver.Execer, *Layout) (IndexNames, error) {
	return IndexNames{}, nil
}

// HasPrefix implements [Dialect].
func (Plain) HasPrefix(ref, prefix string) string { return ref + " LIKE '" + prefix + "%'" }

// Walked implements [Dialect].
func (Plain) Walked(l *Layout) string { return l.Ref() + " AS t" }

// Analyze implements [Dialect]: it does nothing.
func (Plain) Analyze(context.Context, *Layout, driver.Run) error { return nil }

// HandlerSettings implements [Dialect]: it returns no steps.
func (Plain) HandlerSettings() []driver.Step { return nil }

// First implements [Dialect].
func (Plain) First(query string, n int) string { return fmt.Sprintf("%s LIMIT %d", query, n) }

// Latest implements [Dialect].
func (Plain) Latest(query string) string { return query + " FOR UPDATE" }

// NoWait implements [Dialect].
func (Plain) NoWait(query string) string { return query + " FOR UPDATE NOWAIT" }

// Taken implements [Dialect]: it returns false.
func (Plain) Taken(error) bool { return false }

// Width implements [Dialect]: text is UTF-8.
func (Plain) Width(_ Column, r rune) int { return utf8.RuneLen(r) }

// Misfit implements [Dialect]: it accepts any text.
func (Plain) Misfit(Column, string) string { return "" }

// Widen implements [Dialect]: it returns no statements.
func (Plain) Widen(*Table, Role, Column) []string { return nil }

// Unsafe implements [Dialect]: it treats every table as durable.
func (Plain) Unsafe(context.Context, driver.Execer, string, string) (reason, fix string, refused bool, err error) {
	return "", "", false, nil
}

// Cuts implements [Dialect]: it reports no timeouts.
func (Plain) Cuts(context.Context, driver.Execer) ([]Cut, error) { return nil, nil }

// Hides implements [Dialect]: it reports no hidden rows.
func (Plain) Hides(context.Context, driver.Execer, string, string) (reason, fix string, err error) {
	return "", "", nil
}

// InsertNew implements [Dialect].
func (Plain) InsertNew(insert string, key ...string) string {
	return insert + " ON CONFLICT (" + strings.Join(key, ", ") + ") DO NOTHING"
}

// Argument implements [Dialect].
func (Plain) Argument(v any) any { return v }

// Again implements [Dialect]: it returns false.
func (Plain) Again(error) bool { return false }

// Stale implements [Dialect]: it returns false.
func (Plain) Stale(error) bool { return false }

// OfTable implements [Dialect]: it returns false.
func (Plain) OfTable(context.Context, driver.Execer, *Layout, error) (bool, error) { return false, nil }

// HeldLocks implements [Server].
func (Plain) HeldLocks() string { return "" }

// ReusesNames implements [Server].
func (Plain) ReusesNames() bool { return false }

// Keyless implements [Dialect].
func (Plain) Keyless(context.Context, driver.Execer, *Layout) (reason string, err error) {
	return "", nil
}

// Savepoint implements [Dialect].
func (Plain) Savepoint(name string) (set, back, let string) {
	return "SAVEPOINT " + name, "ROLLBACK TO SAVEPOINT " + name, "RELEASE SAVEPOINT " + name
}

// Fragility implements [Dialect].
func (Plain) Fragility(context.Context, driver.Execer, *Layout) (Fragility, error) {
	return Fragile, nil
}

// Missing implements [Dialect].
func (Plain) Missing(*Layout) string { return "SELECT 1" }

// Defers implements [Server].
func (Plain) Defers(context.Context, driver.Execer) (bool, error) { return false, nil }

// Immediate implements [Server].
func (Plain) Immediate() string { return "" }

// RefusesAcks implements [Server].
func (Plain) RefusesAcks(context.Context, driver.Execer, *Layout) (bool, error) { return true, nil }

// EndsWaits implements [Server].
func (Plain) EndsWaits() bool { return false }

// Waited implements [Server].
func (Plain) Waited(error) bool { return false }

// Pack implements [Server].
func (Plain) Pack([][]any) any { return nil }
