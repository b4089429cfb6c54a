package schema

import (
	"context"
	"fmt"
	"math/bits"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file lets the queues of a table send one query for all of them.

// NamedQuerier is an Execer that binds the parameters of a query itself, so that it can merge several.
type NamedQuerier interface {
	QueryNamed(ctx context.Context, text string, args Args, into ...any) (found bool, err error)
}

// QueryNamed reads the only row of a query, if there is one. Its columns need short, distinct names.
func QueryNamed(ctx context.Context, d Dialect, db driver.Execer, text string, args Args, into ...any) (found bool, err error) {
	if named, ok := db.(NamedQuerier); ok {
		return named.QueryNamed(ctx, text, args, into...)
	}
	sql, values, err := Bind(d, text, args)
	if err != nil {
		return false, err
	}
	return driver.QueryOne(ctx, db, sql, values, into...)
}

// BindUnion returns one query that runs text for each set of arguments. Its first column is the index of the
// set. The branches are padded to a power of two, which bounds the number of prepared statements.
func BindUnion(d Dialect, text string, sets []Args) (string, []any, error) {
	all := Args{"settle_sets": int64(len(sets))}
	branches := make([]string, 1<<bits.Len(uint(len(sets)-1)))
	for i := range branches {
		suffix := fmt.Sprint("_", i)
		renamed, err := replaceNames(text, func(name string) (string, error) { return ":" + name + suffix, nil })
		if err != nil {
			return "", nil, err
		}
		for name, value := range sets[min(i, len(sets)-1)] {
			all[name+suffix] = value
		}
		branches[i] = fmt.Sprintf("SELECT %d AS settle_set, u.* FROM (%s) AS u WHERE %[1]d < :settle_sets", i, renamed)
	}
	return Bind(d, strings.Join(branches, " UNION ALL "), all)
}
