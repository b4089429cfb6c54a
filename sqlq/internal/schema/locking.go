package schema

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Locking describes how a server runs the queries that lock rows. It never changes which rows a claim may take.
type Locking struct {
	Prefix    string // SQL that applies settings to such a query; may be empty
	SlowScans bool   // such a query passes dead index entries many times more slowly than a plain one
}

// ReadLocking adapts the claims of a consumer's layout to its server.
func ReadLocking(ctx context.Context, ex driver.Execer, l *Layout) (err error) {
	if d, ok := l.d.(LockingReader); ok {
		l.locking, err = d.ReadLocking(ctx, ex)
	}
	return err
}

// LockingOf returns the result of [ReadLocking].
func LockingOf(l *Layout) Locking { return l.locking }
