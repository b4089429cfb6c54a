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
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// sentOne records a message, has it sent and returns its delivery.
func sentOne(t *testing.T, db *database, box *outbox.Box) *settle.Delivery {
	t.Helper()
	db.record(t, box, text("m"))
	p := &script{}
	stop := start(t, &outbox.Relay{Box: box, Publisher: p})
	sent := p.await(t, 1)[0]
	stop()
	return &settle.Delivery{Body: sent.Body, Headers: sent.Headers, Attempt: 1}
}

// eachTable runs a test on a table with a column for the mark, on one without, where the mark is in the side table, and on one whose
// ids the database counts.
func eachTable(t *testing.T, test func(t *testing.T, db *database, box *outbox.Box, log *events)) {
	eachStore(t, func(t *testing.T, s store) {
		t.Run("marked in the table", func(t *testing.T) {
			db, box, log := standard(t, s)
			test(t, db, box, log)
		})
		t.Run("marked beside it", func(t *testing.T) {
			db := s.open(t)
			log := new(events)
			test(t, db, newBox(t, db, outbox.Table{Name: "bare", ID: "id", To: "name", Payload: "payload"}, log), log)
		})
		t.Run("counted", func(t *testing.T) {
			db := s.open(t)
			log := new(events)
			ids := map[string]string{inSQLite: "INTEGER PRIMARY KEY", inPostgres: "serial PRIMARY KEY", inMySQL: "int AUTO_INCREMENT PRIMARY KEY", inMariaDB: "int AUTO_INCREMENT PRIMARY KEY"}[s.kind]
			at := map[string]string{inSQLite: "INTEGER", inPostgres: "timestamptz", inMySQL: "datetime(6)", inMariaDB: "datetime(6)"}[s.kind]
			db.exec(t, "CREATE TABLE counted (id "+ids+", name text, payload text, processed_at "+at+")")
			test(t, db, newBox(t, db, outbox.Table{Name: "counted", ID: "id", To: "name", Payload: "payload", ProcessedAt: "processed_at"}, log), log)
		})
	})
}

// What a handler is done with is sent no more. Only an ack keeps copies from the handler: what failed or was dropped has been sent back by somebody.
func TestWhatAHandlersOutcomeMarks(t *testing.T) {
	t.Parallel()
	const (
		goesOn = iota // the relay sends it again
		ended         // it does not
		done          // nor does a copy reach the handler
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
			if c.want == goesOn {
				waiting = 1
			}
			awaitCounts(t, box, outbox.Counts{Waiting: waiting})
			mended := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { calls++; return settle.Ack() })
			want := 2
			if c.want == done {
				want = 1
			}
			for range 2 {
				assert.Equal(t, settle.Ack(), mended(context.Background(), d), name)
				assert.Equal(t, want, calls, name)
			}
			awaitCounts(t, box, outbox.Counts{})
		}
	})
}

// A dead letter is sent back at the broker, or by way of its record: then a new copy is sent. Who does both has it handled once.
func TestADeadLetterIsSentBack(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		d := sentOne(t, db, box)
		box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errBroken) })(context.Background(), d)
		n, err := box.SendAgain(context.Background())
		require.NoError(t, err)
		assert.Zero(t, n, "without ids dead letters stay what they are")
		n, err = box.SendAgain(context.Background(), d.Headers.Get(outbox.DefaultHeader))
		require.NoError(t, err)
		assert.EqualValues(t, 1, n)
		p := &script{}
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

// In a transaction of the handler's own it is the same: the record of a dead letter has no mark.
func TestADeadLetterThatIsSentBackIsNewToMarkIn(t *testing.T) {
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

// A failure that is none, because the handler was cut off, marks nothing: the message comes again. One that ran out of its own time is the last.
func TestAHandlerThatIsCutOffMarksNothing(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		for cause, marks := range map[error]bool{
			settle.ErrDraining: false, settle.ErrLeaseLost: false, settle.ErrSessionLost: false, context.Canceled: false,
			settle.ErrTimeout: true, context.DeadlineExceeded: true,
			settle.ErrCancelled: true, // no copy of it is to run either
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

// Of two transactions with copies of one record one is the first, whatever the isolation: the second waits, and finds the mark
// or fails.
func TestTwoTransactionsAreNotBothTheFirst(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{inPostgres, inMySQL, inMariaDB} {
		t.Run(kind, func(t *testing.T) {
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
			for _, tx := range []engine.Execer{one, two} { // from here on they see what is there now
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

// A delivery that carries no id, or none that can be one of the table's, is the handler's.
func TestForeignDeliveriesAreHandled(t *testing.T) {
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

// A mark that fails keeps the outcome, and is told.
func TestAMarkThatFailsKeepsTheOutcome(t *testing.T) {
	t.Parallel()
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

		handled = false // and if the mark cannot be read the handler is called
		box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { handled = true; return settle.Retry(nil) })(context.Background(), d)
		assert.True(t, handled)
		for table, column := range columns {
			db.exec(t, "ALTER TABLE "+table+" RENAME COLUMN elsewhere TO "+column)
		}
	})
}

// A handler's context that has ended does not keep the mark from being written.
func TestTheMarkOutlivesTheHandlersContext(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		d := sentOne(t, db, box)
		ctx, cancel := context.WithCancel(context.Background())
		box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { cancel(); return settle.Ack() })(ctx, d)
		assert.Len(t, log.of(outbox.EventMarked), 1)
	})
}

// In a handler's own transaction the mark is there if that commits, and says whether it is the first.
func TestTheMarkInATransactionGoesWithIt(t *testing.T) {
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

// A consumer that is faster than the relay's own settlement changes nothing, and a record marked
// while it waits is not sent again.
func TestAMarkBeforeTheRelayKnowsEndsTheRecord(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
		p := &script{answer: func(m settle.Message) error {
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

// What an older relay sent carries the id in the header's former name: it is marked all the same, but if an outbox has a name of its own.
func TestTheFormerHeaderIsRead(t *testing.T) {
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
		assert.Equal(t, 1, calls, "the second copy is known by its mark")
	})
}

// A database that does not answer leaves the handler most of its time.
func TestTheLookAtAMarkLeavesTheHandlerItsTime(t *testing.T) {
	db, box, log := standard(t, newStore(t, inPostgres))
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
}
