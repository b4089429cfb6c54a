package job_test

import (
	"context"
	"database/sql"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type txHandler = func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome

// database gives the four databases one shape, through database/sql.
type database struct {
	inbox.DB[*sql.Tx]
	pool     *sql.DB
	queue    *engine.Queue
	in       func(*sql.Tx) engine.TxPublisher
	execer   func(*sql.Tx) engine.Execer
	handleTx func(*settle.Runtime, txHandler, settle.Options)
}

func open(t *testing.T, kind string) database {
	table := sqlq.Standard("jobs", "default")
	table.Form = sqlq.Lease{For: 5 * time.Minute}
	return openTable(t, kind, table)
}

func openTable(t *testing.T, kind string, table sqlq.Table) database {
	return openTableAt(t, kind, sqltest.NewDatabase(t, kind), table)
}

func openTableAt(t *testing.T, kind, url string, table sqlq.Table) (d database) {
	var closeDB func() error
	switch kind {
	case sqltest.SQLite:
		db, err := sqlite.Open(url, sqlite.Options{})
		require.NoError(t, err)
		q := db.Queue(table)
		d = database{db, db.SQL(), q.Queue, q.In, sqlite.Tx, func(rt *settle.Runtime, h txHandler, o settle.Options) { sqlite.HandleTx(rt, q, h, o) }}
		closeDB = db.Close
	case sqltest.Postgres:
		db, err := postgres.Open(url, postgres.Options{})
		require.NoError(t, err)
		q := db.Queue(table)
		d = database{db.WithSQLTx(), db.SQL(), q.Queue, q.InSQL, postgres.SQLTx, func(rt *settle.Runtime, h txHandler, o settle.Options) { postgres.HandleSQLTx(rt, q, h, o) }}
		closeDB = db.Close
	default:
		db, err := mysql.Open(url, mysql.Options{})
		require.NoError(t, err)
		q := db.Queue(table)
		d = database{db, db.SQL(), q.Queue, q.In, mysql.Tx, func(rt *settle.Runtime, h txHandler, o settle.Options) { mysql.HandleTx(rt, q, h, o) }}
		closeDB = db.Close
	}
	sqltest.FailOnFallback(t, d.Database())
	t.Cleanup(func() { assert.NoError(t, closeDB()) })
	require.NoError(t, d.queue.CreateTable(t.Context()))
	return d
}

func TestJobs_OnEveryDatabase(t *testing.T) {
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			db := open(t, kind)
			box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
			require.NoError(t, box.CreateTable(t.Context()))
			t.Run("enqueue in a transaction", func(t *testing.T) { enqueueInTransaction(t, db, box) })
			t.Run("one runtime", func(t *testing.T) { oneRuntime(t, db, box) })
		})
	}
}

func enqueueInTransaction(t *testing.T, db database, box *outbox.Box) {
	tx, err := db.pool.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer tx.Rollback()
	for _, to := range []settle.Publisher{db.in(tx), box.In(db.execer(tx))} {
		jobtest.RequireNotEnqueued(t, to, sendEmail)
		enqueue(t, to, sendEmail, Email{"ann"}, job.Unique("1"), job.Delay(time.Hour), job.Key("k"), job.Header("tenant", "a"))
		enqueue(t, to, sendEmail, Email{"duplicate"}, job.Unique("1"))
		enqueue(t, to, resize, 3, job.Unique("1")) // keys are per type
		_, err = resize.Enqueue(t.Context(), to, 4, job.Unique("1"), job.ReportDuplicate())
		assert.ErrorIs(t, err, settle.ErrDuplicate)

		got := jobtest.RequireEnqueued(t, to, sendEmail)
		assert.Equal(t, Email{"ann"}, got.Args)
		assert.Equal(t, "k", got.Message.Key)
		assert.Equal(t, settle.Headers{"tenant": "a"}, got.Message.Headers)
		assert.InDelta(t, time.Hour, got.Message.Delay, float64(10*time.Minute))
		assert.Equal(t, 3, jobtest.RequireEnqueued(t, to, resize).Args)
	}
	require.NoError(t, tx.Rollback())
	jobtest.RequireNotEnqueued(t, db.queue, sendEmail)
	jobtest.RequireNotEnqueued(t, box.Publisher(), sendEmail)

	id := enqueue(t, db.queue, resize, 5, job.Unique("2"))
	assert.Equal(t, id, enqueue(t, db.queue, resize, 6, job.Unique("2")), "a duplicate has the id of the existing job")
	info, err := db.queue.GetUnique(t.Context(), resize.UniqueKey("2"))
	require.NoError(t, err)
	assert.Equal(t, id, info.ID)
	require.NoError(t, db.queue.Cancel(t.Context(), id))
}

// oneRuntime passes a job from the scheduler to a transactional handler, and from there through the
// outbox and a broker to an inbox. All of them run under one Run.
func oneRuntime(t *testing.T, db database, box *outbox.Box) {
	ctx, stop := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer stop()
	sqltest.Exec(t, db.Database(), "CREATE TABLE done (n integer)")
	router := job.NewTxRouter[*sql.Tx]()
	job.WorkTx(router, resize, func(ctx context.Context, tx *sql.Tx, n int, d *settle.Delivery) error {
		if n != 7 {
			return nil
		}
		if _, err := sendEmail.Enqueue(ctx, box.In(db.execer(tx)), Email{"ann"}); err != nil || d.Snoozes > 0 {
			return err
		}
		return job.Snooze(0) // rolls back
	})
	job.HandleTx(router, sendEmail, func(ctx context.Context, tx *sql.Tx, e Email, _ *settle.Delivery) settle.Outcome {
		assert.Equal(t, Email{"ann"}, e)
		_, err := tx.ExecContext(ctx, "INSERT INTO done VALUES (1)")
		assert.NoError(t, err)
		return settle.Ack()
	})

	broker := newWorker().queue
	seen := inbox.New(db.DB, inbox.Options{Consumer: "mailer"})
	first := 7
	scheduler := &schedule.Scheduler{DB: db, Entries: []schedule.Entry{{
		Name: "resize", When: schedule.Every(time.Second), To: db.queue,
		Message: resize.Periodic(func(time.Time) (n int) {
			n = first
			first = 0
			return n
		}),
	}}}
	require.NoError(t, seen.CreateTable(ctx))
	require.NoError(t, scheduler.CreateTable(ctx))
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	options := settle.Options{MaxAttempts: 1, DeadLetter: "dead", Timeout: time.Minute}
	db.handleTx(rt, router.Handler(), options)
	seen.Handle(rt, broker, router.Handler(), options)
	rt.Add(scheduler, &outbox.Relay{Box: box, Publisher: broker, Done: outbox.OnConfirm})
	assert.ErrorContains(t, rt.Ready(), "relay: opening")
	result := make(chan error)
	go func() { result <- rt.Run(ctx) }()

	sqltest.Eventually(t, db.Database(), 1, "SELECT count(*) FROM done")
	assert.Eventually(t, func() bool { return rt.Ready() == nil }, sqltest.Deadline, 5*time.Millisecond)
	stop()
	require.NoError(t, <-result)
	assert.EqualValues(t, 1, rt.Status()[0].Counts.Snooze)
	assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox"))
}
