package outbox_test

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// sentOne records and relays one message, and returns it as a delivery.
func sentOne(t *testing.T, db *database, box *outbox.Box) *settle.Delivery {
	t.Helper()
	db.record(t, box, text("m"))
	p := &fakePublisher{}
	stop := start(t, &outbox.Relay{Box: box, Publisher: p})
	sent := p.await(t, 1)[0]
	stop()
	return &settle.Delivery{Body: sent.Body, Headers: sent.Headers, Attempt: 1}
}

// eachTable runs a test on three layouts: a table with a ProcessedAt column, one without it (the
// mark is in the side table), and one with auto-increment ids.
func eachTable(t *testing.T, test func(t *testing.T, db *database, box *outbox.Box, log *events)) {
	eachStore(t, func(t *testing.T, s store) {
		custom := services.Tiers{inPostgres: services.Extended} // it repeats SQLite
		t.Run("marked in the table", func(t *testing.T) {
			db, box, log := standard(t, s)
			test(t, db, box, log)
		})
		t.Run("marked beside it", func(t *testing.T) {
			custom.Declare(t, s.kind)
			db := s.open(t)
			log := new(events)
			test(t, db, newBox(t, db, outbox.Table{Name: "bare", ID: "id", To: "name", Payload: "payload"}, log), log)
		})
		t.Run("counted", func(t *testing.T) {
			custom.Declare(t, s.kind)
			db := s.open(t)
			log := new(events)
			ids := map[string]string{inSQLite: "INTEGER PRIMARY KEY", inPostgres: "serial PRIMARY KEY", inMySQL: "int AUTO_INCREMENT PRIMARY KEY", inMariaDB: "int AUTO_INCREMENT PRIMARY KEY"}[s.kind]
			at := map[string]string{inSQLite: "INTEGER", inPostgres: "timestamptz", inMySQL: "datetime(6)", inMariaDB: "datetime(6)"}[s.kind]
			db.exec(t, "CREATE TABLE counted (id "+ids+", name text, payload text, processed_at "+at+")")
			test(t, db, newBox(t, db, outbox.Table{Name: "counted", ID: "id", To: "name", Payload: "payload", ProcessedAt: "processed_at"}, log), log)
		})
	})
}

// Any final outcome stops the relay from resending. Only an ack also makes later copies skip the
// handler, because a copy of a dead-lettered or dropped message may be a deliberate redrive.
func TestMiddleware_MarksByOutcome(t *testing.T) {
	t.Parallel()
	const (
		resent = iota // the relay resends the record
		ended         // the relay stops resending
		done          // the relay stops, and copies skip the handler
	)
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		for name, c := range map[string]struct {
			outcome settle.Outcome
			final   bool
			panics  bool
			want    int
		}{
			"ack":               {outcome: settle.Ack(), want: done},
			"stand-in":          {outcome: settle.Event("archived", nil).Or(settle.Ack()), want: done},
			"drop":              {outcome: settle.Drop(errBroken), want: ended},
			"dead-letter":       {outcome: settle.DeadLetter(errBroken), want: ended},
			"retry":             {outcome: settle.Retry(errBroken)},
			"retry_after":       {outcome: settle.RetryAfter(time.Second, errBroken)},
			"none":              {},
			"panic":             {panics: true},
			"final retry":       {outcome: settle.Retry(errBroken), final: true, want: ended},
			"final retry_after": {outcome: settle.RetryAfter(time.Second, nil), final: true, want: ended},
			"final none":        {final: true, want: ended},
			"final panic":       {panics: true, final: true, want: ended},
			"final ack":         {outcome: settle.Ack(), final: true, want: done},
		} {
			d := sentOne(t, db, box)
			d.Final = c.final
			calls := 0
			handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome {
				calls++
				if c.panics {
					panic("oops")
				}
				return c.outcome
			})
			if c.panics {
				assert.PanicsWithValue(t, "oops", func() { handler(context.Background(), d) }, name)
			} else {
				assert.Equal(t, c.outcome.At(d), handler(context.Background(), d), name)
			}
			waiting := 0
			if c.want == resent {
				waiting = 1
			}
			awaitCounts(t, box, outbox.Counts{Waiting: waiting})
			fixed := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() })
			want := 2
			if c.want == done {
				want = 1
			}
			for range 2 {
				assert.Equal(t, settle.Ack(), fixed(context.Background(), d), name)
				assert.Equal(t, want, calls, name)
			}
			awaitCounts(t, box, outbox.Counts{})
		}
	})
}

// A dead letter can be redriven at the broker or with Redrive. If both happen, it is handled
// once.
func TestRedrive_AcceptsAConsumersDeadLetter(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		d := sentOne(t, db, box)
		box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errBroken) })(context.Background(), d)
		n, err := box.Redrive(context.Background())
		require.NoError(t, err)
		assert.Zero(t, n, "without ids, Redrive ignores records that a handler dead-lettered")
		n, err = box.Redrive(context.Background(), d.Headers.Get(outbox.DefaultHeader))
		require.NoError(t, err)
		assert.EqualValues(t, 1, n)
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		again := p.await(t, 1)[0]
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
		calls := 0
		handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() })
		handler(context.Background(), &settle.Delivery{Headers: again.Headers})
		handler(context.Background(), d)
		assert.Equal(t, 1, calls)
		awaitCounts(t, box, outbox.Counts{})
	})
}

func TestMarkIn_TreatsRedrivenDeadLetterAsFirst(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		for _, o := range []settle.Outcome{settle.DeadLetter(errBroken), settle.Drop(errBroken)} {
			d := sentOne(t, db, box)
			box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return o })(context.Background(), d)
			for _, want := range []bool{true, false} {
				tx, err := db.begin(context.Background())
				require.NoError(t, err)
				first, err := box.MarkIn(context.Background(), tx, d)
				require.NoError(t, err)
				assert.Equal(t, want, first)
				require.NoError(t, tx.commit())
			}
		}
	})
}

// A handler that is interrupted by a drain or a lost lease has not failed, so its message is
// redelivered. A timeout on the final attempt is a real failure and ends the record.
func TestMiddleware_DoesNotMarkInterruptedHandler(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		for cause, marks := range map[error]bool{
			settle.ErrDraining: false, settle.ErrLeaseLost: false, settle.ErrSessionLost: false, context.Canceled: false,
			settle.ErrTimeout: true, context.DeadlineExceeded: true,
			settle.ErrCancelled: true, // copies of a cancelled job must not run either
		} {
			d := sentOne(t, db, box)
			d.Final = true
			before := log.count(outbox.EventMarked)
			ctx, cancel := context.WithCancelCause(context.Background())
			box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome {
				cancel(cause)
				return settle.Retry(cause)
			})(ctx, d)
			assert.Equal(t, marks, log.count(outbox.EventMarked) > before, "%v", cause)
			box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })(context.Background(), d)
			awaitCounts(t, box, outbox.Counts{})
		}
	})
}

// Two REPEATABLE READ transactions mark the same record. The second sees the mark on MySQL, and
// gets a serialization failure on PostgreSQL.
func TestMarkIn_OnlyOneTransactionIsFirst(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{inPostgres, inMySQL, inMariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			db, box, _ := standard(t, newStore(t, kind))
			d := sentOne(t, db, box)
			begin := func() (engine.Execer, func() error) {
				if kind == inPostgres {
					tx, err := db.DB.(*postgres.DB).Pool().BeginTx(context.Background(), pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
					require.NoError(t, err)
					return postgres.Tx(tx), func() error { return tx.Commit(context.Background()) }
				}
				tx, err := db.DB.(*mysql.DB).SQL().BeginTx(context.Background(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
				require.NoError(t, err)
				return mysql.Tx(tx), tx.Commit
			}
			one, commitOne := begin()
			two, commitTwo := begin()
			for _, tx := range []engine.Execer{one, two} { // the first query takes the snapshot
				rows, err := tx.Query(context.Background(), "SELECT count(*) FROM outbox")
				require.NoError(t, err)
				require.NoError(t, rows.Close())
			}
			first, err := box.MarkIn(context.Background(), one, d)
			require.NoError(t, err)
			assert.True(t, first)
			require.NoError(t, commitOne())
			first, err = box.MarkIn(context.Background(), two, d)
			assert.False(t, first)
			if kind == inPostgres {
				assert.ErrorContains(t, err, "40001")
			} else {
				assert.NoError(t, err)
			}
			_ = commitTwo()
		})
	}
}

// The record id is missing, malformed or unknown. The handler runs in each case.
func TestMiddleware_HandlesDeliveriesWithoutKnownRecord(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		for _, headers := range []settle.Headers{nil, {outbox.DefaultHeader: "no number"}, {outbox.DefaultHeader: "4711"}} {
			calls := 0
			o := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() })(
				context.Background(), &settle.Delivery{Headers: headers})
			assert.Equal(t, settle.Ack(), o)
			assert.Equal(t, 1, calls)
			first, err := box.MarkIn(context.Background(), db.Database().DB, &settle.Delivery{Headers: headers})
			if headers.Get(outbox.DefaultHeader) == "no number" && nameOf(box) == "counted" {
				assert.ErrorContains(t, err, "invalid record id")
			} else {
				assert.NoError(t, err)
				assert.True(t, first)
			}
		}
		assert.Len(t, log.of(outbox.EventMarkFailed), 2)
		assert.Empty(t, log.of(outbox.EventMarked))
	})
}

func TestMiddleware_KeepsOutcomeWhenMarkFails(t *testing.T) {
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		d := sentOne(t, db, box)
		columns := map[string]string{nameOf(box) + "_relay": "state"}
		if nameOf(box) != "bare" {
			columns[nameOf(box)] = "processed_at"
		}
		handled := false
		o := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome {
			handled = true
			for table, column := range columns {
				db.exec(t, "ALTER TABLE "+table+" RENAME COLUMN "+column+" TO elsewhere")
			}
			return settle.Ack()
		})(context.Background(), d)
		assert.Equal(t, settle.Ack(), o)
		failed := log.of(outbox.EventMarkFailed)
		require.Len(t, failed, 1)
		assert.Error(t, failed[0].Err)
		assert.Equal(t, d.Headers.Get(outbox.DefaultHeader), failed[0].Record)
		assert.Contains(t, log.log(), "marking failed")

		handled = false // the handler also runs if the mark cannot be read
		box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { handled = true; return settle.Retry(nil) })(context.Background(), d)
		assert.True(t, handled)
		for table, column := range columns {
			db.exec(t, "ALTER TABLE "+table+" RENAME COLUMN elsewhere TO "+column)
		}
	})
}

func TestMiddleware_MarksAfterContextIsCancelled(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		d := sentOne(t, db, box)
		ctx, cancel := context.WithCancel(context.Background())
		box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { cancel(); return settle.Ack() })(ctx, d)
		assert.Len(t, log.of(outbox.EventMarked), 1)
	})
}

func TestMarkIn_CommitsAndRollsBackWithTransaction(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		d := sentOne(t, db, box)
		mark := func(commit bool) bool {
			tx, err := db.begin(context.Background())
			require.NoError(t, err)
			first, err := box.MarkIn(context.Background(), tx, d)
			require.NoError(t, err)
			if commit {
				require.NoError(t, tx.commit())
			} else {
				require.NoError(t, tx.rollback())
			}
			return first
		}
		assert.True(t, mark(false))
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
		assert.True(t, mark(true))
		awaitCounts(t, box, outbox.Counts{})
		assert.False(t, mark(true))
	})
}

// The consumer marks each record before the relay has stored the result of the send.
func TestRelay_DoesNotResendRecordMarkedDuringPublish(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
		p := &fakePublisher{answer: func(m settle.Message) error {
			handler(context.Background(), &settle.Delivery{Headers: m.Headers})
			return nil
		}}
		db.record(t, box, texts(20, "m")...)
		start(t, &outbox.Relay{Box: box, Publisher: p, Pause: time.Millisecond})
		require.Eventually(t, func() bool { return log.count(outbox.EventMarked) == 20 }, sqltest.Deadline, time.Millisecond)
		awaitCounts(t, box, outbox.Counts{})
		assert.Len(t, p.copies(), 20)
		assert.Empty(t, log.log())
	})
}

// Older relays sent the record id under another header name.
func TestMiddleware_ReadsLegacyHeader(t *testing.T) {
	t.Parallel()
	const former = "x-ruststream-outbox-id"
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		d := sentOne(t, db, box)
		d.Headers[former] = d.Headers.Get(outbox.DefaultHeader)
		delete(d.Headers, outbox.DefaultHeader)
		calls := 0
		handle := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() })
		handle(context.Background(), d)
		awaitCounts(t, box, outbox.Counts{})
		handle(context.Background(), d)
		assert.Equal(t, 1, calls, "the second copy is skipped")
	})
}

// The lookup blocks on a table lock. The handler must still get most of its timeout.
func TestMiddleware_LimitsMarkLookupTime(t *testing.T) {
	newStore(t, inPostgres).onFakeClock(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		d := sentOne(t, db, box)
		tx, err := db.begin(context.Background())
		require.NoError(t, err)
		_, err = tx.Exec(context.Background(), "LOCK TABLE outbox")
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		left := time.Duration(0)
		box.Middleware()(func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
			end, _ := ctx.Deadline()
			left = time.Until(end)
			return settle.Retry(nil)
		})(ctx, d)
		assert.Greater(t, left, time.Second)
		assert.Contains(t, log.log(), "mark lookup failed")
		require.NoError(t, tx.rollback())
	})
}
