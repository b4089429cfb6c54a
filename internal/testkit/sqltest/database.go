package sqltest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file runs a test's own SQL, which uses the database's native placeholders.

// Exec runs a statement.
func Exec(t testing.TB, db *engine.Database, sql string, args ...any) {
	t.Helper()
	_, err := db.DB.Exec(context.Background(), sql, args...)
	require.NoError(t, err, sql)
}

// One returns the single value of a query.
func One[T any](t testing.TB, db *engine.Database, sql string, args ...any) T {
	t.Helper()
	var v T
	require.NoError(t, scan(db, &v, sql, args), sql)
	return v
}

// Eventually waits until a query returns the value.
func Eventually[T comparable](t testing.TB, db *engine.Database, want T, sql string, args ...any) {
	t.Helper()
	var got *T // NULL never matches
	require.Eventually(t, throttled(func() bool {
		return scan(db, &got, sql, args) == nil && got != nil && *got == want
	}), Deadline, 5*time.Millisecond, "%s: want %v", sql, want)
}

// throttled wraps a polled condition. After a failed check it sleeps in proportion to the check's
// duration, so that counting a large table does not starve the code under test. A check takes no
// time on the fake clock, so the sleep also grows with the time that has been waited.
func throttled(holds func() bool) func() bool {
	first := time.Now()
	return func() bool {
		began := time.Now()
		if holds() {
			return true
		}
		forCheck := min(4*time.Since(began), time.Second)
		forWait := min(time.Since(first)/10, 50*time.Millisecond)
		time.Sleep(max(forCheck, forWait))
		return false
	}
}

var errNoRow = errors.New("there is no row")

func scan(db *engine.Database, into any, sql string, args []any) error {
	rows, err := db.DB.Query(context.Background(), sql, args...)
	if err != nil {
		return err
	}
	if rows.Next() {
		err = rows.Scan(into)
	} else {
		err = errNoRow
	}
	return errors.Join(rows.Err(), err, rows.Close())
}

// Publish publishes one message for each body.
func Publish(t testing.TB, q settle.Publisher, bodies ...string) {
	t.Helper()
	msgs := make([]settle.Message, len(bodies))
	for i, b := range bodies {
		msgs[i].Body = []byte(b)
	}
	require.NoError(t, q.Publish(context.Background(), msgs...))
}

// Create creates the table and returns its queue.
func Create(t testing.TB, db *engine.Database, table sqlq.Table) *engine.Queue {
	t.Helper()
	q := engine.NewQueue(db, table)
	require.NoError(t, q.CreateTable(context.Background()))
	return q
}

// In returns the table in another form.
func In(t sqlq.Table, f sqlq.Form) sqlq.Table {
	t.Form = f
	if _, advisory := f.(sqlq.AdvisoryLock); advisory {
		t.Form = sqlq.AdvisoryLock{Key: "jobs-{" + t.ID + "}"}
	}
	return t
}

// ShortenLease shortens the table's lease to one second, for tests that wait for a lease to expire.
// Other tests use leases that are long enough for a slow machine.
func ShortenLease(t *sqlq.Table) {
	if Leased(*t) {
		t.Form = sqlq.Lease{For: time.Second}
	}
}

// Leased reports whether rows of the table are held by lease.
func Leased(t sqlq.Table) bool {
	_, lease := t.Form.(sqlq.Lease)
	return t.LockedUntil != "" && (lease || t.Form == nil)
}
