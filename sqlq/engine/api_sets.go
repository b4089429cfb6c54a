package engine

import "github.com/settlemq/settle/sqlq/internal/schema"

// SetDialect is an optional interface of a [Dialect] that can insert many rows with one statement.
// Without it, each message has its own statement and each call its own commit.
type SetDialect = schema.SetDialect

// SetRules describes how rows can be inserted together into one table.
type SetRules = schema.SetRules

// SetForm selects a variant of a set statement.
type SetForm = schema.SetForm

// Set is a compiled set statement.
type Set = schema.Set

// SetRows are the rows of one set statement.
type SetRows = schema.SetRows

// The results of a row in a set, in addition to [OnceDone] and the other results of [Dialect.Once].
const (
	OnceUnseen = schema.OnceUnseen // no result yet, so the row must be tried again
	SetSkipped = schema.SetSkipped // the guard of [SetRules] failed, so the row was not inserted
)

// ReplaceParams replaces each named parameter in text with the result of by. It also returns the
// names in the order of their occurrence.
func ReplaceParams(text string, by func(name string) string) (sql string, names []string) {
	return schema.ReplaceParams(text, by)
}

// CompareIDs orders two row ids that the driver returned.
func CompareIDs(a, b any) int { return schema.CompareIDs(a, b) }
