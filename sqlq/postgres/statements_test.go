package postgres

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// ownStatements returns the table named own with a custom statement for every operation.
func ownStatements(f sqlq.Form) sqlq.Table {
	table := sqltest.In(ownTable(), f)
	fence := " WHERE id = :id"
	count := "try"
	switch f.(type) {
	case sqlq.Lease:
		fence += " AND try = :attempt AND lock = :token"
	case sqlq.AdvisoryLock:
		fence += " AND try = :attempt"
	case sqlq.RowLock: // its claim does not count the attempt
		count = "try + 1"
	}
	free := ""
	if sqltest.Leased(table) {
		free = ", lock = NULL"
	}
	retry := func(word, more string) []string {
		return []string{"UPDATE own SET key = '" + word + "', try = " + count + free + more + fence}
	}
	table.Statements = sqlq.Statements{
		Ack:        []string{"UPDATE own SET key = 'done', due = 'infinity'" + free + fence, "INSERT INTO log VALUES (concat('ack ', CAST(:id AS bigint)))"},
		Drop:       []string{"UPDATE own SET key = CAST(:cause AS text), due = 'infinity'" + free + fence},
		Retry:      retry(":token", ", grp = CAST(:cause AS text)"),
		RetryAfter: retry("later", ", due = now() + CAST(:delay AS bigint) * interval '1 microsecond'"),
		DeadLetter: []string{"UPDATE own SET key = CAST(:dead AS text), due = 'infinity'" + free + fence, "INSERT INTO log VALUES (concat('dead ', CAST(:cause AS text)))"},
		Release:    []string{"UPDATE own SET key = 'released', try = 1" + free + fence},
	}
	if sqltest.Leased(table) {
		table.Statements.Claim = `UPDATE own SET try = coalesce(try, 1) + 1, lock = now() + CAST(:lease AS bigint) * interval '1 microsecond', grp = 'claimed'
			WHERE id = ANY(ARRAY(SELECT id FROM own WHERE due <= now() AND (lock IS NULL OR lock <= now()) ORDER BY due LIMIT CAST(:limit AS bigint) FOR UPDATE SKIP LOCKED))
			RETURNING id, CAST(body AS bytea), CAST(try AS bigint), lock, CAST(0 AS bigint)`
		table.Statements.Renew = "UPDATE own SET lock = CAST(:next_token AS timestamptz)" + fence
	}
	return table
}

func openOwn(t *testing.T) *DB {
	t.Helper()
	db := fresh(t, Options{})
	createOwn(t, db)
	return db
}

// createOwn creates the table own with one row, and the table log.
func createOwn(t *testing.T, db *DB) {
	t.Helper()
	sqltest.Exec(t, &db.db, ownDDL)
	sqltest.Exec(t, &db.db, "CREATE TABLE log (line text)")
	sqltest.Exec(t, &db.db, "INSERT INTO own (body, due, try) VALUES ('x', now(), 1)")
}

// The statements of a verdict run in one transaction, and the first of them is the fence.
func TestCustomStatements_ReplaceGeneratedSQL(t *testing.T) {
	t.Parallel()
	why := errors.New("why")
	for _, c := range []struct {
		name    string
		verdict settle.Verdict
		key     string
		try     int
		log     string
	}{
		{"ack", ack, "done", 0, "ack 1"},
		{"drop", settle.Verdict{Action: settle.ActionDrop, Cause: why}, "why", 0, ""},
		{"retry", settle.Verdict{Action: settle.ActionRetry, Cause: why}, ":token", 2, ""},
		{"retry after", sqltest.RetryAfter(time.Hour), "later", 2, ""},
		{"dead-letter", settle.Verdict{Action: settle.ActionDeadLetter, Cause: why}, "grave", 0, "dead why"},
		{"release", release, "released", 1, ""},
	} {
		for _, f := range forms() {
			t.Run(fmt.Sprintf("%s %T", c.name, f), func(t *testing.T) {
				extendedLocks.Declare(t, sqltest.FormName(f))
				t.Parallel()
				db := openOwn(t)
				consumer := sqltest.Open(t, db.Queue(ownStatements(f)), settle.Registration{MaxAttempts: 5, DeadLetter: "table:grave"})
				d := sqltest.Receive(t, consumer, 1)[0]
				assert.Equal(t, 1, d.Attempt)
				require.NoError(t, sqltest.Settle(consumer, d, c.verdict))
				assert.Equal(t, c.key, sqltest.One[string](t, &db.db, "SELECT key FROM own"))
				if c.try > 0 {
					assert.Equal(t, c.try, sqltest.One[int](t, &db.db, "SELECT try FROM own"))
				}
				assert.Equal(t, c.log, sqltest.One[string](t, &db.db, "SELECT coalesce(string_agg(line, ','), '') FROM log"))
				if c.verdict.Action == settle.ActionRetry && c.verdict.Delay == 0 {
					require.NoError(t, sqltest.Settle(consumer, sqltest.Receive(t, consumer, 1)[0], ack), "the message is redelivered")
				}
			})
		}
	}
}

func TestCustomStatements_RollBackOnLostLease(t *testing.T) {
	t.Parallel()
	db := openOwn(t)
	consumer := sqltest.Open(t, db.Queue(ownStatements(sqlq.Lease{For: time.Minute})), settle.Registration{})
	d := sqltest.Receive(t, consumer, 1)[0]
	assert.Equal(t, "claimed", sqltest.One[string](t, &db.db, "SELECT grp FROM own"))
	sqltest.Exec(t, &db.db, "UPDATE own SET lock = lock + interval '1 microsecond'")
	require.ErrorIs(t, sqltest.Settle(consumer, d, ack), settle.ErrLeaseLost)
	assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM log"), "no statement was committed")
}

func TestCustomStatements_RenewLease(t *testing.T) {
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		createOwn(t, db)
		consumer := sqltest.Open(t, db.Queue(ownStatements(sqlq.Lease{For: 300 * time.Millisecond})), settle.Registration{})
		d := sqltest.Receive(t, consumer, 1)[0]
		first := sqltest.One[time.Time](t, &db.db, "SELECT lock FROM own")
		sqltest.Eventually(t, &db.db, true, "SELECT lock > $1::timestamptz + interval '600 milliseconds' FROM own", first)
		require.NoError(t, sqltest.Settle(consumer, d, ack))
	})
}

// busyPoolDB lets one request for a connection time out.
type busyPoolDB struct {
	engine.DB
	busy atomic.Bool
}

func (db *busyPoolDB) Conn(ctx context.Context) (engine.Conn, error) {
	if db.busy.Swap(false) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return db.DB.Conn(ctx)
}

// A renewal times out before its transaction begins. Its second try must still write a valid lease.
func TestCustomStatements_RenewLeaseWithBusyPool(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		createOwn(t, db)
		busy := &busyPoolDB{DB: db.db.DB}
		db.db.DB = busy
		consumer := sqltest.Open(t, db.Queue(ownStatements(sqlq.Lease{For: 2 * time.Second})), settle.Registration{})
		d := sqltest.Receive(t, consumer, 1)[0]
		first := sqltest.One[time.Time](t, &db.db, "SELECT lock FROM own")
		busy.busy.Store(true)
		require.Eventually(t, func() bool { return !busy.busy.Load() }, deadline, time.Millisecond)
		sqltest.Eventually(t, &db.db, true, "SELECT lock IS DISTINCT FROM $1::timestamptz FROM own", first)
		require.True(t, sqltest.One[bool](t, &db.db, "SELECT (lock > $1::timestamptz) IS TRUE FROM own", first), "the lease is extended")
		require.NoError(t, sqltest.Settle(consumer, d, ack))
	})
}

// The claim returns too many rows or the wrong columns.
func TestCustomClaim_InvalidResultClaimsNothing(t *testing.T) {
	t.Parallel()
	db := openOwn(t)
	sqltest.Exec(t, &db.db, "INSERT INTO own (body, due) VALUES ('y', now())")
	const claim = "UPDATE own SET lock = now() + CAST(:lease AS bigint) * interval '1 microsecond' RETURNING "
	sqltest.CheckInvalidCustomClaim(t, &db.db, ownTable(), claim, "id, CAST(body AS bytea), CAST(2 AS bigint), lock, CAST(0 AS bigint)")
}

// The earlier rows are delivered first. Then the rejected row is deferred and reported.
func TestCustomClaim_RejectedRowDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	db := openOwn(t)
	sqltest.Exec(t, &db.db, "INSERT INTO own (body, due, try) SELECT 'y', now() + i * interval '1 microsecond', 1 FROM generate_series(1, 19) AS i")
	sqltest.Exec(t, &db.db, "ALTER TABLE own ADD CONSTRAINT own_odd CHECK (id <> 6 OR try < 2)")
	var watch sqltest.ClaimObserver
	consumer := sqltest.Open(t, db.Queue(ownStatements(sqlq.Lease{For: time.Minute})), settle.Registration{Batch: 8, Notify: watch.RecordNotice})
	for left := 19; left > 0; {
		ds := sqltest.Receive(t, consumer, 8)
		for i, err := range sqltest.SettleAll(consumer, ack, ds...) {
			require.NoError(t, err)
			require.NotEqual(t, "6", ds[i].ID)
		}
		left -= len(ds)
	}
	require.NotNil(t, watch.Rejection(6))
	assert.Contains(t, watch.Rejection(6).Reason, "own_odd")
	sqltest.Exec(t, &db.db, "ALTER TABLE own DROP CONSTRAINT own_odd")
	assert.Equal(t, "6", sqltest.Receive(t, consumer, 8)[0].ID, "the row is delivered once the constraint is gone")
}

func TestCustomStatements_RunInHandlerTransaction(t *testing.T) {
	t.Parallel()
	for _, f := range forms() {
		t.Run(fmt.Sprintf("%T", f), func(t *testing.T) {
			db := openOwn(t)
			stop := handleTx(t, db.Queue(ownStatements(f)), func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
				if _, err := tx.Exec(ctx, "INSERT INTO log VALUES ($1)", fmt.Sprint("handler ", d.Attempt)); err != nil {
					return settle.Drop(err)
				}
				if d.Attempt == 1 {
					return settle.Retry(nil)
				}
				return settle.Ack()
			}, settle.Options{Workers: 2})
			sqltest.Eventually(t, &db.db, "ack 1,handler 2", "SELECT string_agg(line, ',' ORDER BY line) FROM log")
			require.NoError(t, stop())
		})
	}
}

// The trigger returns OLD, so the claim would find the same row in a busy loop.
func TestCustomClaim_BacksOffWhenTriggerUndoesIt(t *testing.T) {
	t.Parallel()
	db := openOwn(t)
	sqltest.Exec(t, &db.db, "CREATE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN OLD; END'")
	sqltest.Exec(t, &db.db, "CREATE TRIGGER odd BEFORE UPDATE ON own FOR EACH ROW EXECUTE FUNCTION odd()")
	var named atomic.Int32
	c := sqltest.Open(t, db.Queue(ownStatements(sqlq.Lease{})), settle.Registration{Notify: func(n settle.Notice) {
		if n.Kind == settle.NoticeRefused {
			named.Add(1)
		}
	}})
	sqltest.RequireNoDelivery(t, c, "the row is as it was")
	require.EqualValues(t, 1, named.Load())
}
