package failover

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file has one test for each decision of batches, schedules, the outbox, the inbox and the control table
// that follows from a missing or old row.

// batches creates the tables of batches, and returns them with lagging and with current reads.
func (r *replica) batches() (lagging, direct *batch.Batches) {
	q, current := r.queue(sqlq.Jobs("jobs", "main"))
	o := batch.Options{Every: 10 * time.Millisecond, Logger: sqltest.Quiet}
	direct = batch.New(current, o)
	require.NoError(r.t, direct.CreateTable(r.t.Context()))
	return batch.New(q, o), direct
}

func createBatch(t *testing.T, bs *batch.Batches, members int) *batch.Batch {
	b, err := bs.Create(t.Context())
	require.NoError(t, err)
	require.NoError(t, b.Publish(t.Context(), make([]settle.Message, members)...))
	return b
}

func serveBatches(t *testing.T, bs *batch.Batches) {
	background(t, func(ctx context.Context) error { return bs.Serve(ctx, func(error) {}) })
}

func TestStaleRead_FindsAndCancelsANewBatch(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		bs, _ := r.batches()
		r.freeze()
		b := createBatch(t, bs, 2)
		_, err := b.Status(t.Context())
		assert.NoError(t, err)
		_, err = bs.Batch("other").Status(t.Context())
		assert.ErrorIs(t, err, batch.ErrNotFound)
		assert.True(t, settle.IsPermanent(err))
		require.NoError(t, b.Cancel(t.Context()))
		assert.Equal(t, 2, r.count("jobs WHERE final_state = 'cancelled'"))
	})
}

func TestStaleRead_ConfirmsTheMembersOfALostReply(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		bs, _ := r.batches()
		b := createBatch(t, bs, 1)
		r.freeze()
		_, trigger := r.queue(sqlq.Standard("other", "main"))
		sqltest.Publish(t, trigger, "a")
		ended := make(chan error, 1)
		sqltest.Serve(t, func(rt *settle.Runtime) { // only a handler's call is repeated
			rt.Handle(trigger, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
				r.loseReply.Store(true)
				ended <- b.Publish(ctx, settle.Message{})
				return settle.Ack()
			}, settle.Options{})
		})
		assert.NoError(t, receive(t, ended))
		assert.Equal(t, 2, r.count("jobs"))
	})
}

func TestStaleRead_FinishesNoBatchWithANewMember(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		bs, direct := r.batches()
		b := createBatch(t, direct, 1)
		require.NoError(t, b.Close(t.Context()))
		r.exec("UPDATE jobs SET final_state = 'succeeded', processed_at = " + r.hourAgo())
		r.freeze()
		require.NoError(t, b.Publish(t.Context(), settle.Message{}))
		serveBatches(t, bs)
		r.awaitReads(30)
		st, err := b.Status(t.Context())
		require.NoError(t, err)
		assert.Equal(t, batch.Closed, st.State)
	})
}

func TestStaleRead_CancelsNoMemberOfAFinishedBatch(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		bs, direct := r.batches()
		createBatch(t, direct, 1)
		r.exec("UPDATE jobs_batches SET state = 'cancelling'")
		r.freeze()
		r.exec("UPDATE jobs_batches SET state = 'cancelled'") // and its member was redriven
		serveBatches(t, bs)
		r.awaitReads(30)
		assert.Equal(t, 1, r.count("jobs WHERE processed_at IS NULL"))
	})
}

func TestStaleRead_PurgesNoMemberOfAnUnfinishedBatch(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		bs, _ := r.batches()
		q, _ := r.queue(sqlq.Jobs("jobs", "main"))
		createBatch(t, bs, 1)
		r.exec("UPDATE jobs SET processed_at = " + r.hourAgo())
		r.freeze()
		jobs, err := q.Purge(t.Context(), 0)
		require.NoError(t, err)
		batches, err := bs.Purge(t.Context(), 0)
		require.NoError(t, err)
		assert.Zero(t, jobs+batches)
	})
}

func TestStaleRead_KeepsAScheduleRunning(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		q, _ := r.queue(sqlq.Standard("jobs", "main"))
		s := &schedule.Scheduler{DB: r, Logger: sqltest.Quiet, Entries: []schedule.Entry{{
			Name: "tick", When: schedule.Every(time.Second), To: q,
			Message: func(at time.Time) settle.Message { return settle.Message{Key: at.String()} },
		}}}
		require.NoError(t, s.CreateTable(t.Context()))
		for runs := 1; runs <= 2; runs++ { // the entry's row is missing, and then old
			r.freeze()
			if runs == 1 {
				background(t, s.Run)
			}
			before := r.count("jobs")
			require.Eventually(t, func() bool { return r.count("jobs") >= before+2 }, sqltest.Deadline, 20*time.Millisecond)
		}
		assert.Zero(t, r.count("(SELECT msg_key FROM jobs GROUP BY msg_key HAVING count(*) > 1) AS repeated"))
	})
}

// outbox returns an outbox with lagging reads, and one record.
func (r *replica) outbox() *outbox.Box {
	box := newOutbox(r)
	require.NoError(r.t, box.CreateTable(r.t.Context()))
	require.NoError(r.t, box.Publisher().Publish(r.t.Context(), settle.Message{To: "main"}))
	return box
}

func (r *replica) relay(box *outbox.Box) {
	_, to := r.queue(sqlq.Standard("jobs", "main"))
	background(r.t, (&outbox.Relay{Box: box, Publisher: to, Done: outbox.OnConfirm}).Run)
}

func TestStaleRead_SendsARecordWhoseMarkWasCleared(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		box := r.outbox()
		r.exec("UPDATE outbox SET processed_at = " + r.hourAgo())
		r.freeze()
		r.exec("UPDATE outbox SET processed_at = NULL")

		handled := false
		handler := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome {
			handled = true
			return settle.Retry(assert.AnError)
		})
		d := new(settle.Delivery)
		d.Headers = settle.Headers{outbox.DefaultHeader: "1"}
		handler(t.Context(), d)
		assert.True(t, handled)

		r.relay(box)
		r.await(1, "jobs")
	})
}

func TestStaleRead_DropsNoNewRecord(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		box := r.outbox()
		r.freeze()
		require.NoError(t, box.Publisher().Publish(t.Context(), settle.Message{To: "main"}))
		r.relay(box)
		r.await(1, "jobs")
		r.awaitReads(5)
		r.setSnapshot(nil)
		r.await(2, "jobs")
	})
}

func TestStaleRead_PurgesNoRecordThatHasJustFinishedAgain(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		box := r.outbox()
		r.exec("UPDATE outbox SET processed_at = " + r.hourAgo())
		r.freeze()
		r.exec("UPDATE outbox SET processed_at = processed_at + INTERVAL '1' HOUR")
		deleted, err := box.Purge(t.Context(), 30*time.Minute)
		require.NoError(t, err)
		assert.Zero(t, deleted)
	})
}

func TestStaleRead_KeepsTheMarksOfAnInbox(t *testing.T) {
	t.Parallel()
	r := newReplica(t, sqltest.MySQL)
	box := inbox.New(r.client.(*mysql.DB), inbox.Options{Consumer: "billing"})
	require.NoError(t, box.CreateTable(t.Context()))
	mark := func() bool {
		tx, err := r.SQL().BeginTx(t.Context(), &sql.TxOptions{})
		require.NoError(t, err)
		defer tx.Rollback()
		d := new(settle.Delivery)
		d.ID = "a"
		first, err := box.MarkIn(t.Context(), mysql.Tx(tx), d)
		require.NoError(t, err)
		require.NoError(t, tx.Commit())
		return first
	}
	require.True(t, mark())
	r.exec("UPDATE inbox SET handled_at = " + r.hourAgo())
	r.freeze()
	r.exec("DELETE FROM inbox")
	assert.True(t, mark(), "the message's old mark was purged")
	deleted, err := box.Purge(t.Context(), 30*time.Minute)
	require.NoError(t, err)
	assert.Zero(t, deleted)
	assert.False(t, mark())
}

func TestStaleRead_LosesNoResume(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		ctl := control.New(r, control.Options{Logger: sqltest.Quiet})
		require.NoError(t, ctl.CreateTable(t.Context()))
		r.freeze()
		require.NoError(t, ctl.Pause(t.Context(), "main"))
		require.NoError(t, ctl.Resume(t.Context(), "main"))
		queue, err := control.New(r.direct, control.Options{}).Queue(t.Context(), "main")
		require.NoError(t, err)
		assert.False(t, queue.Paused)
	})
}

// onlyReplica is a pool without access to the primary.
type onlyReplica struct{ engine.DB }

func (onlyReplica) Batch(context.Context, []engine.Step) error {
	return &pgconn.PgError{Code: "25006", Message: "cannot execute this in a read-only transaction"}
}

func TestControl_OnAReplicaIsObeyedButNotEdited(t *testing.T) {
	t.Parallel()
	r := newReplica(t, sqltest.Postgres)
	_, q := r.queue(sqlq.Jobs("jobs", "main"))
	direct := control.New(r.direct, control.Options{Logger: sqltest.Quiet})
	require.NoError(t, direct.CreateTable(t.Context()))
	serve := func(ctl *control.Control) (sub *settle.Subscription, stop func() error) {
		stop = sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Control = ctl
			sub = rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
		})
		return sub, stop
	}
	sub, stop := serve(direct)
	require.Eventually(t, func() bool { return sub.Status().State == settle.StateOpen }, sqltest.Deadline, 10*time.Millisecond)
	require.NoError(t, stop())

	db := r.Database()
	db.DB = onlyReplica{db.DB}
	db.Durable = onlyReplica{db.Durable}
	reader := control.New(r, control.Options{Logger: sqltest.Quiet})
	assert.Error(t, reader.Resume(t.Context(), control.NameOf(q)), "the replica may not have a pause yet")
	limit := control.Limit{Concurrency: 2}
	require.NoError(t, direct.SetDefaultLimit(t.Context(), control.NameOf(q), limit))
	assert.NoError(t, reader.SetDefaultLimit(t.Context(), control.NameOf(q), limit), "the limit is already stored")
	require.NoError(t, direct.Pause(t.Context(), control.NameOf(q)))
	sub, _ = serve(reader)
	require.Eventually(t, func() bool { return sub.Status().State == settle.StatePaused }, sqltest.Deadline, 10*time.Millisecond)
}
