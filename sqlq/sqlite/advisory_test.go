package sqlite

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// advisory returns the standard table with advisory locks of the given key pattern.
func advisory(key string) sqlq.Table {
	t := sqlq.Standard("jobs", "main")
	t.LockedUntil = ""
	t.Form = sqlq.AdvisoryLock{Key: key}
	return t
}

func TestVerdictsOnALockedRow(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		verdict settle.Verdict
		want    string
	}{
		{"ack", ack, ""},
		{"drop", drop, ""},
		{"retry", settle.Verdict{Action: settle.ActionRetry, Cause: assert.AnError}, "main 2 " + assert.AnError.Error()},
		{"release", release, "main 1 -"},
		{"dead-letter", settle.Verdict{Action: settle.ActionDeadLetter, Cause: assert.AnError}, "main.dead 2 " + assert.AnError.Error()},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := openFile(t, Options{})
			q := newQueue(t, db, advisory("jobs-{id}"))
			sqltest.Publish(t, q, "a")
			consumer := sqltest.Open(t, q, settle.Registration{MaxAttempts: 5, DeadLetter: "main.dead"})
			d := sqltest.Receive(t, consumer, 1)[0]
			assert.Equal(t, 2, sqltest.One[int](t, &db.db, "SELECT attempt FROM jobs"))
			sqltest.RequireNoDelivery(t, sqltest.Open(t, q, settle.Registration{}), "it is locked")
			require.NoError(t, sqltest.Settle(consumer, d, c.verdict))
			assert.Equal(t, c.want, sqltest.One[string](t, &db.db, "SELECT coalesce(group_concat(queue || ' ' || attempt || ' ' || coalesce(cause, '-')), '') FROM jobs"))
			require.ErrorIs(t, sqltest.Settle(consumer, d, c.verdict), settle.ErrLeaseLost)
			if c.name == "retry" || c.name == "release" {
				assert.Equal(t, "a", string(sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{}), 1)[0].Body), "the lock must be released")
			}
		})
	}
}

// Rows with the same lock name are delivered one at a time, in order. Rows with other lock names
// are delivered concurrently.
func TestRowsOfOneLockGoOneAtATime(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, advisory("customer-{msg_key}"))
	publishKeyed(t, q, "a-1", "a-2", "b-1", "a-3", "b-2")
	c := sqltest.Open(t, q, settle.Registration{Workers: 9})
	other := sqltest.Open(t, q, settle.Registration{Workers: 9})
	first := sqltest.Receive(t, c, 9)
	assert.Equal(t, []string{"a-1", "b-1"}, sqltest.Bodies(first))
	sqltest.RequireNoDelivery(t, other, "both locks are held in this process")
	require.NoError(t, sqltest.Settle(c, first[0], ack))
	second := sqltest.Receive(t, other, 9)
	assert.Equal(t, []string{"a-2"}, sqltest.Bodies(second))
	require.NoError(t, sqltest.Settle(other, second[0], retry))
	assert.Equal(t, []string{"a-2"}, sqltest.Bodies(sqltest.Receive(t, c, 9)))
}

// One lock name has more rows than a claim scans. Rows with other names are still delivered.
func TestALockWithManyRowsDoesNotHideOthers(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, advisory("{msg_key}"))
	many := make([]settle.Message, 300)
	for i := range many {
		many[i].Key = "many"
	}
	require.NoError(t, q.Publish(t.Context(), many...))
	publishKeyed(t, q, "b-1")
	c := sqltest.Open(t, q, settle.Registration{Workers: 9})
	require.Len(t, sqltest.Receive(t, c, 9), 1)
	assert.Equal(t, []string{"b-1"}, sqltest.Bodies(sqltest.Receive(t, c, 9)))
}

// A NULL column counts as empty in the lock name. The pattern's other columns still give each row
// its own lock.
func TestAdvisoryLock_KeyWithNULLColumn(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, advisory("{msg_key}/{id}"))
	sqltest.Publish(t, q, "a", "b")
	assert.Len(t, sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{Workers: 9}), 9), 2)
}

// An UPDATE that ignores the lock changes an in-flight row. The ack fails with ErrLeaseLost and the
// lock is released.
func TestALockedRowThatChangesIsLost(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, advisory("{id}"))
	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, q, settle.Registration{})
	d := sqltest.Receive(t, c, 1)[0]
	sqltest.Exec(t, &db.db, "UPDATE jobs SET attempt = 7")
	require.ErrorIs(t, sqltest.Settle(c, d, ack), settle.ErrLeaseLost)
	assert.Equal(t, 7, sqltest.Receive(t, c, 1)[0].Attempt)
}

// A rejected ack releases the lock, so the next row with that lock name is delivered. The rejected
// row is redelivered later, unchanged.
func TestAdvisoryLock_ReleasedAfterRejectedAck(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, advisory("one-{msg_key}"))
	sqltest.Publish(t, q, "bad", "good")
	sqltest.Exec(t, &db.db, "CREATE TRIGGER fail BEFORE DELETE ON jobs WHEN OLD.payload = 'bad' BEGIN SELECT RAISE(ABORT, 'no'); END")
	c := sqltest.Open(t, q, settle.Registration{MaxParked: 10})
	var refused *settle.RefusedError
	require.ErrorAs(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack), &refused)
	assert.True(t, refused.PutOff)
	assert.Equal(t, "a trigger (result code 1811)", refused.Reason)
	assert.Equal(t, []string{"good"}, sqltest.Drain(t, c, 1))
	d := sqltest.Receive(t, c, 1)[0]
	assert.Equal(t, "bad", string(d.Body))
	assert.Equal(t, 1, d.Attempt, "the rejected ack must not use an attempt")
}

// A rejected claim keeps no lock. The other row is delivered immediately, and the rejected row once
// the trigger is dropped.
func TestAFailedClaimKeepsNoLock(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, advisory("{id}"))
	sqltest.Publish(t, q, "a", "b")
	sqltest.Exec(t, &db.db, "CREATE TRIGGER fail BEFORE UPDATE ON jobs WHEN OLD.payload = 'b' BEGIN SELECT RAISE(ABORT, 'no'); END")
	c := sqltest.Open(t, q, settle.Registration{Workers: 9})
	require.Equal(t, []string{"a"}, sqltest.Bodies(sqltest.Receive(t, c, 9)))
	sqltest.Exec(t, &db.db, "DROP TRIGGER fail")
	ds := sqltest.Receive(t, c, 9)
	require.Equal(t, []string{"b"}, sqltest.Bodies(ds))
	assert.Equal(t, 1, ds[0].Attempt, "the rejected claim must not use an attempt")
}

// The table's lock is released when its last session closes, so new sessions can open.
func TestAdvisoryLock_TableLockIsReleasedOnClose(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, advisory("{id}"))
	for range 2 {
		var sessions [2]settle.Consumer
		for i := range sessions {
			c, err := q.Open(t.Context(), sqltest.Registration(settle.Registration{}))
			require.NoError(t, err)
			sessions[i] = c
		}
		for _, c := range sessions {
			require.NoError(t, c.Close(t.Context()))
		}
	}
}

func TestAdvisoryLock_RejectsCustomClaim(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	table := advisory("{id}")
	table.Statements.Claim = "SELECT 1"
	q := newQueue(t, db, table)
	assert.Equal(t, "Statements", sqltest.OpenError(t, q, settle.Registration{}).Setting)
}
