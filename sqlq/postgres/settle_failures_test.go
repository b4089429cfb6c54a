package postgres

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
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
)

var errLong = errors.New(strings.Repeat("Łódź 😀 ", 60))

// A cause must never make a settlement fail. It is truncated by characters, or omitted if no length
// is accepted.
func TestCause_IsTruncatedToFitColumn(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct {
		name, before, column string
		length               int // in characters; 0 if the cause is omitted
	}{
		{"varchar", "", "varchar(255)", 255},
		{"a domain over a domain", "CREATE DOMAIN short AS varchar(100); CREATE DOMAIN shorter AS short", "shorter", 100},
		{"a CHECK that takes little", "", "text CHECK (length(cause) < 60)", 50},
		{"a CHECK that takes next to nothing", "", "text CHECK (length(cause) < 2)", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
				if c.before != "" {
					sqltest.Exec(t, &db.db, c.before)
				}
				sqltest.Exec(t, &db.db, "ALTER TABLE jobs DROP COLUMN cause; ALTER TABLE jobs ADD COLUMN cause "+c.column)
				sqltest.DeadLettersAmongAcks(t, &db.db, q.Queue, errLong)
				assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs WHERE coalesce(length(cause), 0) <> $1", c.length))
			})
		})
	}
}

// Unencodable characters are replaced. SQL_ASCII counts bytes, so there the cause is truncated by
// bytes.
func TestCause_IsConvertedToDatabaseEncoding(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct{ encoding, cause string }{
		{"LATIN1", "?ód? ? ?ód"}, {"LATIN2", "Łódź ? Łód"}, {"SQL_ASCII", "Łódź "},
	} {
		t.Run(c.encoding, func(t *testing.T) {
			t.Parallel()
			server := services.URL(t, services.Postgres)
			name := strings.ToLower("settle_cause_" + c.encoding + fmt.Sprint(time.Now().UnixNano()))
			admin, err := pgx.Connect(t.Context(), server)
			require.NoError(t, err)
			defer admin.Close(context.Background())
			_, err = admin.Exec(t.Context(), fmt.Sprintf("CREATE DATABASE %s ENCODING '%s' LC_COLLATE 'C' LC_CTYPE 'C' TEMPLATE template0", name, c.encoding))
			require.NoError(t, err)
			defer func() { _, _ = admin.Exec(context.Background(), "DROP DATABASE "+name+" WITH (FORCE)") }()
			address, err := url.Parse(server)
			require.NoError(t, err)
			address.Path = "/" + name
			db, err := Open(address.String(), Options{})
			require.NoError(t, err)
			defer db.Close()
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			sqltest.Exec(t, &db.db, "ALTER TABLE jobs ALTER COLUMN cause TYPE varchar(10)")
			sqltest.Publish(t, q, "a")
			consumer, err := q.Open(t.Context(), sqltest.Registration(settle.Registration{}))
			require.NoError(t, err)
			require.NoError(t, sqltest.Settle(consumer, sqltest.Receive(t, consumer, 1)[0], settle.Verdict{Action: settle.ActionRetry, Cause: errLong}))
			require.NoError(t, consumer.Close(t.Context()))
			got := sqltest.One[string](t, &db.db, "SELECT cause FROM jobs")
			assert.True(t, strings.HasPrefix(got, strings.TrimSpace(c.cause)), "%q", got)
		})
	}
}

// The commit fails because of the ack, not the handler's writes. The message is therefore
// redelivered, not dead-lettered.
func TestHandleTx_DeferredForeignKeyRejectsAck(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	eachKind(t, func(t *testing.T, handle register) {
		eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
			sqltest.Exec(t, &db.db, "CREATE TABLE results (job bigint REFERENCES jobs DEFERRABLE INITIALLY DEFERRED)")
			sqltest.Publish(t, q, "a", "b", "c")
			sqltest.Exec(t, &db.db, "INSERT INTO results VALUES (1)")
			var calls atomic.Int64
			refused := make(chan *settle.RefusedError, 100)
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Observer = observerFunc(func(s settle.Settled) {
					if r, ok := errors.AsType[*settle.RefusedError](s.Err); ok {
						refused <- r
					}
				})
				handle(rt, q, func(_ context.Context, _ pgx.Tx, d *settle.Delivery) settle.Outcome {
					if d.ID == "1" {
						calls.Add(1)
					}
					return settle.Ack()
				}, settle.Options{Workers: 2, MaxAttempts: 1, DeadLetter: "main.dead"})
			})
			r := <-refused
			assert.True(t, r.PutOff)
			assert.Contains(t, r.Reason, `constraint "results_job_fkey"`)
			sqltest.Eventually(t, &db.db, 1, "SELECT count(*) FROM jobs")
			require.Eventually(t, func() bool { return calls.Load() > 1 }, deadline, time.Millisecond, "the message is redelivered")
			assert.Equal(t, 1, sqltest.One[int](t, &db.db, sqltest.Queued), "the message is not dead-lettered")
			sqltest.Exec(t, &db.db, "DELETE FROM results")
			sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs")
			require.NoError(t, stop())
		})
	})
}

func TestRenewal_RejectedRowIsReportedAlone(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	inFormOnFakeClock(t, sqlq.Lease{For: time.Second}, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q, "a", "b", "c", "d")
		sqltest.RejectRows(t, &db.db, sqltest.Operation{Event: "UPDATE", When: "OLD.locked_until < NEW.locked_until"}, sqltest.TriggerErrors(&db.db)[2])
		sqltest.Exec(t, &db.db, "UPDATE jobs SET id = 7 WHERE id = 2") // the trigger rejects this id
		notices := make(chan settle.Notice, 100)
		c := sqltest.Open(t, q, settle.Registration{Workers: 4, Notify: func(n settle.Notice) { notices <- n }})
		ds := sqltest.Receive(t, c, 4)
		require.Len(t, ds, 4)
		named := false
		for n := range notices {
			named = named || n.Kind == settle.NoticeRefused && n.ID == "7"
			if n.Kind == settle.NoticeLeaseLost {
				assert.Equal(t, "7", n.Delivery.ID)
				break
			}
		}
		assert.True(t, named, "a notice names the row")
		for _, d := range ds {
			if d.ID != "7" {
				assert.NoError(t, sqltest.Settle(c, d, ack))
			}
		}
	})
}

func TestClose_RejectedReleaseDoesNotBlockOthers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	inForm(t, sqlq.Lease{For: time.Minute}, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q, make([]string, 10)...)
		sqltest.RejectRows(t, &db.db, sqltest.Operation{Event: "UPDATE", When: "NEW.locked_until IS NULL"}, sqltest.TriggerErrors(&db.db)[0])
		c, err := q.Open(t.Context(), sqltest.Registration(settle.Registration{Workers: 10}))
		require.NoError(t, err)
		require.Len(t, sqltest.Receive(t, c, 10), 10)
		require.ErrorContains(t, c.Close(t.Context()), "not this one")
		assert.Equal(t, "7", sqltest.One[string](t, &db.db, "SELECT string_agg(id::text, ' ') FROM jobs WHERE locked_until IS NOT NULL"))
	})
}

func TestRowLock_LostLockCountsBeforeHandlerEnds(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	inForm(t, sqlq.RowLock{}, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q, "a")
		var lost atomic.Bool
		c := sqltest.Open(t, q, settle.Registration{Workers: 2, Notify: func(n settle.Notice) {
			if n.Kind == settle.NoticeLeaseLost {
				lost.Store(true)
			}
		}})
		first := sqltest.Receive(t, c, 1)[0]
		require.NoError(t, sever(t.Context(), &db.db, "jobs"))
		require.Eventually(t, lost.Load, deadline, time.Millisecond)
		second := sqltest.Receive(t, c, 1)[0]
		assert.Equal(t, 2, second.Attempt)
		require.ErrorIs(t, sqltest.Settle(c, first, ack), settle.ErrLeaseLost)
		require.NoError(t, sqltest.Settle(c, second, retry))
		assert.Equal(t, 3, sqltest.Receive(t, c, 1)[0].Attempt, "each has counted once")
	})
}

// The server ends the transaction each time. The handler runs MaxAttempts times, and the dead
// letter names the timeout.
func TestHandleTx_ServerTimeoutUsesAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	ends := func(t *testing.T, f sqlq.Form, setting, reason string, register func(*settle.Runtime, *Queue, settle.Handler, settle.Options)) {
		t.Parallel()
		h := newHome(t, services.Postgres)
		db := h.open(t, Options{})
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f))
		sqltest.Publish(t, q, "a")
		limited := openURL(t, withParam(h.url, setting, "300"), Options{})
		var calls atomic.Int64
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			register(rt, limited.Queue(q.Table()), func(context.Context, *settle.Delivery) settle.Outcome {
				calls.Add(1)
				time.Sleep(time.Second) // longer than the server's timeout and the poll interval
				return settle.Ack()
			}, settle.Options{Workers: 2, MaxAttempts: 3, DeadLetter: "main.dead"})
		})
		sqltest.Eventually(t, &db.db, "main.dead", "SELECT queue FROM jobs")
		require.NoError(t, stop())
		assert.EqualValues(t, 3, calls.Load())
		assert.Contains(t, sqltest.One[string](t, &db.db, "SELECT cause FROM jobs"), reason)
	}
	eachKind(t, func(t *testing.T, handle register) {
		inTx := func(rt *settle.Runtime, q *Queue, h settle.Handler, o settle.Options) {
			handle(rt, q, func(ctx context.Context, _ pgx.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, d) }, o)
		}
		for _, f := range forms() {
			t.Run(fmt.Sprintf("%T", f), func(t *testing.T) { ends(t, f, "idle_in_transaction_session_timeout", "idle-in-transaction", inTx) })
		}
		t.Run("as a whole", func(t *testing.T) { ends(t, sqlq.RowLock{}, "transaction_timeout", "transaction timeout", inTx) })
	})
	t.Run("a lock alone", func(t *testing.T) {
		ends(t, sqlq.RowLock{}, "transaction_timeout", "transaction timeout", func(rt *settle.Runtime, q *Queue, h settle.Handler, o settle.Options) { rt.Handle(q, h, o) })
	})
}
