package failover

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// This file has one test for each decision of a queue that follows from a missing or old row.

var longLease = sqlq.Lease{For: time.Hour}

func TestStaleRead_CancelsOnlyTheDeletedJob(t *testing.T) {
	for _, form := range []sqlq.Form{longLease, sqlq.AdvisoryLock{Key: "{id}"}} {
		t.Run(sqltest.FormName(form), func(t *testing.T) {
			eachReplica(t, func(t *testing.T, r *replica) {
				q, _ := r.queue(sqltest.In(sqlq.Standard("jobs", "main"), form))
				r.freeze()
				sqltest.Publish(t, q, "kept", "deleted")
				cancelled := make(chan string, 2)
				c := sqltest.Open(t, q, settle.Registration{Workers: 2, Notify: func(n settle.Notice) {
					if n.Kind == settle.NoticeCancelled {
						cancelled <- string(n.Delivery.Body)
					}
				}})
				ds := sqltest.Receive(t, c, 2)
				require.Len(t, ds, 2)
				r.exec("DELETE FROM jobs WHERE id = " + ds[1].ID)
				assert.Equal(t, "deleted", receive(t, cancelled))
				assert.NoError(t, sqltest.Settle(c, ds[0], sqltest.Ack))
			})
		})
	}
}

func receive[T any](t *testing.T, from <-chan T) (got T) {
	t.Helper()
	select {
	case got = <-from:
	case <-time.After(sqltest.Deadline):
		t.Fatal("nothing was received")
	}
	return got
}

func TestStaleRead_ExplainsASettlementThatMatchesNoRow(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		q, _ := r.queue(sqltest.In(sqlq.Standard("jobs", "main"), longLease))
		c := sqltest.Open(t, q, settle.Registration{Workers: 2})
		sqltest.Publish(t, q, "deleted")
		deleted := sqltest.Receive(t, c, 1)[0]
		r.freeze()
		sqltest.Publish(t, q, "taken")
		taken := sqltest.Receive(t, c, 1)[0]
		r.exec("DELETE FROM jobs WHERE id = " + deleted.ID)
		r.exec("UPDATE jobs SET attempt = attempt + 1")
		assert.ErrorIs(t, sqltest.Settle(c, deleted, sqltest.Ack), settle.ErrCancelled)
		assert.ErrorIs(t, sqltest.Settle(c, taken, sqltest.Ack), settle.ErrLeaseLost)
	})
}

func TestStaleRead_ExplainsARenewalThatMatchesNoRow(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		q, _ := r.queue(sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: 4 * time.Second}))
		r.freeze()
		sqltest.Publish(t, q, "taken")
		ended := make(chan settle.NoticeKind, 2)
		c := sqltest.Open(t, q, settle.Registration{Notify: func(n settle.Notice) {
			if n.Delivery != nil {
				ended <- n.Kind
			}
		}})
		sqltest.Receive(t, c, 1)
		r.exec("UPDATE jobs SET attempt = attempt + 1")
		assert.Equal(t, settle.NoticeLeaseLost, receive(t, ended))
	})
}

func TestStaleRead_DoesNotConfirmALostCommit(t *testing.T) {
	eachReplicaIn(t, nil, func(t *testing.T, r *replica) {
		q, _ := r.queue(sqltest.In(sqlq.Standard("jobs", "main"), sqlq.AdvisoryLock{Key: "{id}"}))
		r.freeze()
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		r.loseCommit.Store(true)
		var err error
		require.Eventually(t, func() bool { // the server may still list the lost session
			err = sqltest.Settle(c, d, sqltest.Ack)
			return err == nil || errors.Is(err, settle.ErrLeaseLost)
		}, sqltest.Deadline, 10*time.Millisecond)
		assert.ErrorIs(t, err, settle.ErrLeaseLost)
		assert.Equal(t, 1, r.count("jobs"))
	})
}

var report = job.Define[int]("report")

func TestStaleRead_ResumesSupersededSteps(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		q, _ := r.queue(sqlq.Jobs("jobs", "main"))
		r.freeze()
		var reserved atomic.Int64
		router := job.NewRouter()
		report.Work(router, func(ctx context.Context, n int, d *settle.Delivery) error {
			if n == 2 {
				return nil
			}
			_, err := job.Step(ctx, "reserve", func(context.Context) (int64, error) { return reserved.Add(1), nil })
			if err == nil && d.Snoozes == 0 {
				_, err = report.Enqueue(ctx, q, 2, job.Debounce("k", 0))
				err = errors.Join(err, job.Snooze(time.Millisecond))
			}
			return err
		})
		_, err := report.Enqueue(t.Context(), q, 1, job.Debounce("k", 0))
		require.NoError(t, err)
		sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, router.Handler(), settle.Options{}) })
		r.await(2, "jobs WHERE processed_at IS NOT NULL")
		assert.Equal(t, 2, r.count("jobs WHERE final_state = 'succeeded'"))
		assert.EqualValues(t, 1, reserved.Load())
	})
}

func TestStaleRead_FindsANewJob(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		q, _ := r.queue(sqlq.Jobs("jobs", "main"))
		r.freeze()
		id, err := report.Enqueue(t.Context(), q, 7, job.Unique("k"), job.ID("m"))
		require.NoError(t, err)
		_, err = q.GetUnique(t.Context(), report.UniqueKey("k"))
		assert.NoError(t, err)
		_, err = q.FindByMessageID(t.Context(), "m")
		assert.NoError(t, err)
		_, err = q.Get(t.Context(), id+"0")
		assert.ErrorIs(t, err, sqlq.ErrNotFound)

		router := job.NewRouter()
		report.Work(router, func(ctx context.Context, n int, _ *settle.Delivery) error { return job.SetResult(ctx, n) })
		sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, router.Handler(), settle.Options{}) })
		result, err := job.Wait[int](t.Context(), q, id)
		require.NoError(t, err)
		assert.Equal(t, 7, result)
	})
}

func TestStaleRead_CancelReachesARunningHead(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		table := sqlq.Standard("jobs", "main")
		table.FIFO = true
		q, direct := r.queue(table)
		r.freeze()
		sqltest.Publish(t, direct, "a")
		started := make(chan string, 1)
		sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Handle(direct, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				started <- d.ID
				<-ctx.Done()
				return settle.Retry(ctx.Err())
			}, settle.Options{})
		})
		require.NoError(t, q.Cancel(t.Context(), receive(t, started)))
		assert.Zero(t, r.count("jobs WHERE queue = 'main'"))
	})
}

func TestStaleRead_PurgesNoRevivedJob(t *testing.T) {
	eachReplicaIn(t, nil, func(t *testing.T, r *replica) {
		q, _ := r.queue(sqlq.Jobs("jobs", "main"))
		sqltest.Publish(t, q, "revived", "old")
		r.exec("UPDATE jobs SET processed_at = " + r.hourAgo())
		r.freeze()
		r.exec("UPDATE jobs SET processed_at = NULL WHERE id = 1")
		deleted, err := q.Purge(t.Context(), time.Minute)
		require.NoError(t, err)
		assert.EqualValues(t, 1, deleted)
		assert.Equal(t, 1, r.count("jobs WHERE id = 1"))
	})
}

func TestStaleRead_DeletesNoRedrivenDeadLetter(t *testing.T) {
	eachReplica(t, func(t *testing.T, r *replica) {
		q, direct := r.queue(sqlq.Standard("jobs", "main"))
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, direct, settle.Registration{MaxAttempts: 1, DeadLetter: "main.dead"})
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], sqltest.DeadLetter))
		r.freeze()
		only := deadletter.Filter{IDs: []string{"1"}}
		_, err := deadletter.Redrive(t.Context(), direct.DeadLetters("main.dead"), only, deadletter.Options{})
		require.NoError(t, err)
		result, _ := deadletter.Delete(t.Context(), q.DeadLetters("main.dead"), only, deadletter.Options{})
		assert.Zero(t, result.Done)
		assert.Equal(t, 1, r.count("jobs WHERE queue = 'main'"))
	})
}
