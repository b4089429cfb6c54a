package sqlite

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

const deadDDL = "(id INTEGER PRIMARY KEY, payload TEXT, attempt INTEGER, locked_until INTEGER, retry_after INTEGER"

func plainTable() sqlq.Table {
	return sqlq.Table{Name: "jobs", ID: "id", Payload: "payload", Attempt: "attempt", LockedUntil: "locked_until", RetryAfter: "retry_after"}
}

// A table without AUTOINCREMENT reuses the IDs of deleted rows. A dead letter whose ID already
// exists in the dead-letter table gets a new one.
func TestADeadTableTakesIDsThatAreUsedAgain(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	sqltest.Exec(t, &db.db, "CREATE TABLE jobs "+deadDDL+")")
	sqltest.Exec(t, &db.db, "CREATE TABLE dead "+deadDDL+")")
	q := db.Queue(plainTable())
	c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 1, DeadLetter: "dead"})
	for i := range 3 {
		sqltest.Publish(t, q, fmt.Sprint(i))
		d := sqltest.Receive(t, c, 1)[0]
		require.Equal(t, "1", d.ID, "the id is used again")
		require.NoError(t, sqltest.Settle(c, d, deadLetterVerdict))
	}
	assert.Equal(t, "1=0,2=1,3=2", sqltest.One[string](t, &db.db, "SELECT group_concat(id || '=' || payload ORDER BY id) FROM dead"))
}

// Open rejects a dead-letter table that could not store dead letters completely.
func TestOpen_RejectsInvalidDeadTables(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, jobs, dead, wantText string }{
		{"a lock that is NOT NULL", deadDDL + ")", "(id INTEGER PRIMARY KEY, payload TEXT, attempt INTEGER, locked_until INTEGER NOT NULL, retry_after INTEGER)", "NOT NULL"},
		{"a column that nobody fills in", deadDDL + ")", deadDDL + ", why TEXT NOT NULL)", `"why"`},
		{"a column of the user's that is not there", deadDDL + ", amount INTEGER)", deadDDL + ")", `"amount"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := openFile(t, Options{})
			sqltest.CheckInvalidDeadTable(t, db.Queue(plainTable()).Queue, c.jobs, c.dead, c.wantText)
		})
	}
}

// A dead letter keeps the values of custom columns.
func TestADeadLetterKeepsTheUsersColumns(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	columns := deadDDL + ", amount INTEGER, twice INTEGER GENERATED ALWAYS AS (amount * 2))"
	sqltest.DeadLetterCustomRow(t, db.Queue(plainTable()).Queue, columns)
	assert.Equal(t, "x 7 14", sqltest.One[string](t, &db.db, "SELECT payload || ' ' || amount || ' ' || twice FROM dead"))
}

// A trigger silently skips the INSERT or the DELETE that moves one row between tables. That row
// stays where it was, and the other rows move.
func TestDeadLetter_MoveIsAtomic(t *testing.T) {
	t.Parallel()
	const left = "SELECT (SELECT group_concat(payload ORDER BY payload) FROM jobs) || ' ' || (SELECT group_concat(payload ORDER BY payload) FROM dead)"
	ignore := func(t *testing.T, db *DB, event, table, row string) {
		sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE TRIGGER odd BEFORE %s ON %s WHEN %s.payload = 'odd' BEGIN SELECT RAISE(IGNORE); END", event, table, row))
	}
	for _, c := range [][]string{{"INSERT", "dead", "NEW"}, {"DELETE", "jobs", "OLD"}} {
		t.Run("dead letters, "+c[0], func(t *testing.T) {
			db := openFile(t, Options{})
			sqltest.Exec(t, &db.db, "CREATE TABLE jobs "+deadDDL+")")
			sqltest.Exec(t, &db.db, "CREATE TABLE dead "+deadDDL+")")
			ignore(t, db, c[0], c[1], c[2])
			q := db.Queue(plainTable())
			sqltest.Publish(t, q, "a", "odd", "b")
			c := sqltest.Open(t, q, settle.Registration{Batch: 3, MaxAttempts: 1, DeadLetter: "dead"})
			errs := sqltest.SettleAll(c, deadLetterVerdict, sqltest.Receive(t, c, 3)...)
			require.NoError(t, errors.Join(errs[0], errs[2]))
			require.True(t, settle.IsRefused(errs[1]), "%v", errs[1])
			assert.Equal(t, "odd a,b", sqltest.One[string](t, &db.db, left))
		})
	}
	for _, c := range [][]string{{"INSERT", "jobs", "NEW"}, {"DELETE", "dead", "OLD"}} {
		t.Run("sent back, "+c[0], func(t *testing.T) {
			db := openFile(t, Options{})
			sqltest.Exec(t, &db.db, "CREATE TABLE jobs "+deadDDL+")")
			sqltest.Exec(t, &db.db, "CREATE TABLE dead "+deadDDL+")")
			sqltest.Exec(t, &db.db, "INSERT INTO dead (payload, attempt) VALUES ('a', 2), ('odd', 2), ('b', 2)")
			ignore(t, db, c[0], c[1], c[2])
			result, err := deadletter.Redrive(t.Context(), db.Queue(plainTable()).DeadLetters("dead"), deadletter.Filter{}, deadletter.Options{})
			require.NoError(t, err)
			assert.Equal(t, []int{2, 1}, []int{result.Done, result.Refused})
			assert.Equal(t, "a,b odd", sqltest.One[string](t, &db.db, left))
		})
	}
}

// Queues that share a dead-letter group would redrive each other's messages, so Open warns if rows
// cannot record their queue. A shared dead-letter table keeps them apart.
func TestOpen_WarnsAboutSharedDeadLetterGroup(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	emails := newQueue(t, db, sqlq.Standard("jobs", "emails"))
	table := sqlq.Standard("jobs", "payments")
	withHeaders := db.Queue(table)
	table.Headers = ""
	payments := db.Queue(table)
	newQueue(t, db, sqlq.Standard("graves", "any"))
	for _, c := range []struct{ emails, payments, wantText string }{
		{"dead", "dead", `group "emails"`}, {"emails.dead", "payments.dead", ""}, {"table:graves", "table:graves", ""},
	} {
		t.Run(c.payments, func(t *testing.T) {
			sqltest.Open(t, emails, settle.Registration{MaxAttempts: 1, DeadLetter: c.emails})
			sqltest.CheckOpen(t, emails, c.emails, "", "") // one queue with two consumers
			sqltest.CheckOpen(t, withHeaders, c.payments, "", "")
			sqltest.CheckOpen(t, payments, c.payments, c.wantText, "")
		})
	}

	sqltest.Open(t, newQueue(t, db, sqlq.Standard("others", "emails")), settle.Registration{MaxAttempts: 1, DeadLetter: "table:graves"})
	sqltest.CheckOpen(t, emails, "table:graves", `table "others"`, "")

	sqltest.Publish(t, emails, "an email")
	sqltest.Publish(t, payments, "a payment")
	for _, q := range []*Queue{emails, payments} {
		c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 1, DeadLetter: "table:graves"})
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], deadLetterVerdict))
	}
	result, err := deadletter.Redrive(t.Context(), emails.DeadLetters("table:graves"), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 1, result.Done)
	assert.Equal(t, "emails an email", sqltest.One[string](t, &db.db, "SELECT group_concat(queue || ' ' || payload) FROM jobs"))
}

// Walking dead letters newest first reads them in pages, so allocations do not grow with their
// number. Each is visited once, even if one is redriven during the walk.
func TestDeadLetters_NewestFirstWalkIsPaged(t *testing.T) {
	services.Extended(t)
	const total, step = 30_000, 10_000
	db := openFile(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "orders"))
	sqltest.Exec(t, &db.db, fmt.Sprintf("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d) INSERT INTO jobs (queue, retry_after, cause, payload) SELECT 'orders.dead', i / 7, 'timeout', i FROM n", total))
	dead := q.DeadLetters("orders.dead")
	query := deadletter.Query{Newest: true, Filter: deadletter.Filter{Cause: "timeout"}}
	memory := func(query deadletter.Query) float64 {
		return testing.AllocsPerRun(1, func() {
			assert.NoError(t, dead.Walk(t.Context(), query, func(*deadletter.Letter) deadletter.Action { return deadletter.ActionStop }))
		})
	}
	few := query
	few.After = fmt.Sprint(step + 1) // leaves about one page
	assert.Less(t, memory(query), 1.5*memory(few))

	next := total
	query.Limit = step + 10
	require.NoError(t, dead.Walk(t.Context(), query, func(l *deadletter.Letter) deadletter.Action {
		require.Equal(t, fmt.Sprint(next), l.ID)
		next--
		if next == total-step { // the last entry of a page
			return deadletter.ActionRedrive
		}
		return deadletter.ActionKeep
	}))
	assert.Equal(t, total-query.Limit, next)
	assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT COUNT(*) FROM jobs WHERE queue = 'orders'"))
}

// Advisory locks apply to the table however its name is spelled.
func TestOneTableUnderSeveralNamesHasOneLock(t *testing.T) {
	t.Parallel()
	for _, other := range []sqlq.Table{{Name: "JOBS"}, {Schema: "main", Name: "jobs"}, {Schema: "MAIN", Name: "Jobs"}} {
		t.Run(other.Schema+"."+other.Name, func(t *testing.T) {
			db := openFile(t, Options{Poll: time.Hour})
			table := advisory("{id}")
			q := newQueue(t, db, table)
			sqltest.Publish(t, q, "x")
			c := sqltest.Open(t, q, settle.Registration{})
			d := sqltest.Receive(t, c, 1)[0]
			table.Schema = other.Schema
			table.Name = other.Name
			renamed := sqltest.Open(t, db.Queue(table), settle.Registration{})
			sqltest.RequireNoDelivery(t, renamed, "the row is in flight")
			got := make(chan []*settle.Delivery, 1)
			go func() { got <- sqltest.Receive(t, renamed, 1) }()
			require.NoError(t, sqltest.Settle(c, d, release))
			assert.Equal(t, "x", string((<-got)[0].Body), "a release must wake the consumer that uses the other spelling")
		})
	}
}

// SQLite sorts text after all numbers, so such a lease never ends.
func TestOpen_WarnsAboutTextInLockedUntil(t *testing.T) {
	t.Parallel()
	for _, priority := range []string{"", "priority"} {
		db := openFile(t, Options{})
		table := leased(time.Minute)
		table.Priority = priority
		q := newQueue(t, db, table)
		sqltest.Publish(t, q, "x")
		require.Empty(t, sqltest.OpenWarnings(t, q, settle.Options{}))
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, locked_until) VALUES ('main', 'y', datetime('now', '-1 day'))")
		warnings := sqltest.OpenWarnings(t, q, settle.Options{})
		require.Len(t, warnings, 1)
		assert.Contains(t, warnings[0], `"locked_until" contains text`)
		c := sqltest.Open(t, q, settle.Registration{})
		assert.Equal(t, "x", string(sqltest.Receive(t, c, 1)[0].Body), "other rows must still be delivered")
	}
}
