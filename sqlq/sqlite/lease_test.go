package sqlite

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// leased returns the standard table with the given lease duration.
func leased(d time.Duration) sqlq.Table {
	t := sqlq.Standard("jobs", "main")
	t.Form = sqlq.Lease{For: d}
	return t
}

func TestClaimCountsTheAttemptAndTakesTheLease(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, leased(time.Minute))
	sqltest.Publish(t, q, "a")
	require.EqualValues(t, 1, sqltest.One[int](t, &db.db, "SELECT attempt FROM jobs"), "a new row starts at attempt 1")
	before := time.Now()
	d := sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{}), 1)[0]
	assert.Equal(t, 1, d.Attempt)
	assert.Equal(t, 2, sqltest.One[int](t, &db.db, "SELECT attempt FROM jobs"), "the claim must count the attempt, in case of a crash")
	until := time.UnixMicro(sqltest.One[int64](t, &db.db, "SELECT locked_until FROM jobs"))
	assert.WithinRange(t, until, before.Add(time.Minute), time.Now().Add(time.Minute))
}

func TestVerdictsOnALeasedRow(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		verdict settle.Verdict
		want    string // the row's group, attempt, lease state and cause; empty if it is deleted
	}{
		{"ack", ack, ""},
		{"drop", drop, ""},
		{"retry", settle.Verdict{Action: settle.ActionRetry, Cause: assert.AnError}, "main 2 free " + assert.AnError.Error()},
		{"release", release, "main 1 free -"},
		{"dead-letter", settle.Verdict{Action: settle.ActionDeadLetter, Cause: assert.AnError}, "main.dead 2 free " + assert.AnError.Error()},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := openFile(t, Options{})
			q := newQueue(t, db, leased(time.Minute))
			sqltest.Publish(t, q, "a")
			consumer := sqltest.Open(t, q, settle.Registration{MaxAttempts: 5, DeadLetter: "main.dead"})
			d := sqltest.Receive(t, consumer, 1)[0]
			due := sqltest.One[int64](t, &db.db, "SELECT retry_after FROM jobs")
			before := time.Now().Truncate(time.Microsecond)
			require.NoError(t, sqltest.Settle(consumer, d, c.verdict))
			if c.want == "" {
				require.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
				return
			}
			assert.Equal(t, c.want, sqltest.One[string](t, &db.db,
				"SELECT queue || ' ' || attempt || ' ' || iif(locked_until IS NULL, 'free', 'held') || ' ' || coalesce(cause, '-') FROM jobs"))
			after := sqltest.One[int64](t, &db.db, "SELECT retry_after FROM jobs")
			if c.verdict.Action == settle.ActionDeadLetter {
				assert.WithinRange(t, time.UnixMicro(after), before, time.Now(), "the time of dead-lettering")
				return
			}
			assert.Equal(t, due, after, "the due time must not change")
		})
	}
}

func TestADelayedRetryIsDueThatMuchLater(t *testing.T) {
	db := openFile(t, Options{})
	q := newQueue(t, db, leased(time.Minute))
	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, q, settle.Registration{})
	d := sqltest.Receive(t, c, 1)[0]
	before := time.Now()
	require.NoError(t, sqltest.Settle(c, d, settle.Verdict{Action: settle.ActionRetry, Delay: time.Hour + time.Nanosecond}))
	due := time.UnixMicro(sqltest.One[int64](t, &db.db, "SELECT retry_after FROM jobs"))
	assert.WithinRange(t, due, before.Add(time.Hour+time.Nanosecond).Truncate(time.Microsecond), time.Now().Add(time.Hour+time.Microsecond))
	sqltest.RequireNoDelivery(t, c, "the row is not due yet")
}

// One row of a batch has lost its lease. Its ack fails and the others succeed.
func TestALostLeaseIsLostForItsRowAlone(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, leased(time.Minute))
	sqltest.Publish(t, q, "a", "b", "c")
	c := sqltest.Open(t, q, settle.Registration{Workers: 3})
	ds := sqltest.Receive(t, c, 3)
	require.Len(t, ds, 3)
	// Imitate another process claiming b by changing its token.
	sqltest.Exec(t, &db.db, "UPDATE jobs SET locked_until = locked_until + 1 WHERE payload = 'b'")
	batch := []settle.Settlement{{Delivery: ds[0], Verdict: ack}, {Delivery: ds[1], Verdict: ack}, {Delivery: ds[2], Verdict: ack}}
	c.Settle(t.Context(), batch)
	assert.NoError(t, batch[0].Err)
	require.ErrorIs(t, batch[1].Err, settle.ErrLeaseLost)
	assert.Contains(t, batch[1].Err.Error(), "row 2")
	assert.NoError(t, batch[2].Err)
	assert.Equal(t, "b", sqltest.One[string](t, &db.db, "SELECT group_concat(payload) FROM jobs"))
	require.ErrorIs(t, sqltest.Settle(c, ds[1], ack), settle.ErrLeaseLost, "a second ack must fail too")
}

// If a row's attempt or lease token changes, every verdict fails with ErrLeaseLost. If the row is
// deleted, it fails with ErrCancelled.
func TestFence_RejectsStaleSettlements(t *testing.T) {
	t.Parallel()
	for change, is := range map[string]error{
		"UPDATE jobs SET attempt = attempt + 1":           settle.ErrLeaseLost,
		"UPDATE jobs SET locked_until = locked_until - 1": settle.ErrLeaseLost,
		"UPDATE jobs SET locked_until = NULL":             settle.ErrLeaseLost,
		"DELETE FROM jobs":                                settle.ErrCancelled,
	} {
		for _, v := range []settle.Verdict{ack, drop, retry, release, deadLetterVerdict, {Action: settle.ActionRetry, Delay: time.Hour}} {
			t.Run(fmt.Sprintf("%s/%s%v", change, v.Action, v.Delay), func(t *testing.T) {
				db := openFile(t, Options{})
				q := newQueue(t, db, leased(time.Minute))
				sqltest.Publish(t, q, "a")
				c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 9, DeadLetter: "main.dead"})
				d := sqltest.Receive(t, c, 1)[0]
				sqltest.Exec(t, &db.db, change)
				rows := "SELECT coalesce(group_concat(queue || attempt || coalesce(locked_until, '-') || retry_after), 'none') FROM jobs"
				was := sqltest.One[string](t, &db.db, rows)
				require.ErrorIs(t, sqltest.Settle(c, d, v), is)
				assert.Equal(t, was, sqltest.One[string](t, &db.db, rows), "a failed settlement must not change the row")
			})
		}
	}
}

// An ack depends on the lease token. It fails if locked_until was changed, and succeeds under a
// short lease that no other consumer has taken over.
func TestALeaseThatEndedUntakenStillSettles(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, leased(time.Minute))
	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, q, settle.Registration{})
	d := sqltest.Receive(t, c, 1)[0]
	past := time.Now().Add(-time.Hour).UnixMicro()
	sqltest.Exec(t, &db.db, "UPDATE jobs SET locked_until = ?", past)
	require.ErrorIs(t, sqltest.Settle(c, d, ack), settle.ErrLeaseLost, "the token has changed")

	sqltest.Publish(t, q, "b")
	short := sqltest.Open(t, db.Queue(leased(100*time.Millisecond)), settle.Registration{})
	got := sqltest.Receive(t, short, 1)[0]
	require.NoError(t, sqltest.Settle(short, got, ack))
}

func TestExpiredLease_IsRedeliveredAsNextAttempt(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{Poll: time.Hour}) // the end of the lease must wake the consumer, not the poll
	q := newQueue(t, db, leased(time.Minute))
	sqltest.Publish(t, q, "a")
	// Imitate a killed process, which leaves a counted attempt and a lease.
	sqltest.Exec(t, &db.db, "UPDATE jobs SET attempt = 2, locked_until = ?", time.Now().Add(150*time.Millisecond).UnixMicro())
	d := sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{}), 1)[0]
	assert.Equal(t, 2, d.Attempt)
}

func TestALeaseIsRenewedAsLongAsItsHandlerWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openFile(t, Options{})
		q := newQueue(t, db, leased(200*time.Millisecond))
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		other := sqltest.Open(t, q, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		first := sqltest.One[int64](t, &db.db, "SELECT locked_until FROM jobs")
		// Wait until renewals have extended the lease by five times its duration.
		require.Eventually(t, func() bool {
			return sqltest.One[int64](t, &db.db, "SELECT locked_until FROM jobs") > first+time.Second.Microseconds()
		}, deadline, 10*time.Millisecond)
		sqltest.RequireNoDelivery(t, other, "the row is still leased")
		require.Equal(t, 2, sqltest.One[int](t, &db.db, "SELECT attempt FROM jobs"), "a renewal must not use an attempt")
		require.NoError(t, sqltest.Settle(c, d, ack))
	})
}

func TestLeaseRenewal_ReportsLostRow(t *testing.T) {
	for gone, want := range map[string]settle.Notice{
		"DELETE FROM jobs WHERE payload = 'a'":                    {Kind: settle.NoticeCancelled, Err: settle.ErrCancelled},
		"UPDATE jobs SET locked_until = NULL WHERE payload = 'a'": {Kind: settle.NoticeLeaseLost, Err: settle.ErrLeaseLost},
	} {
		t.Run(gone, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := openFile(t, Options{})
				q := newQueue(t, db, leased(200*time.Millisecond))
				sqltest.Publish(t, q, "a", "b")
				lost := make(chan settle.Notice, 8)
				c := sqltest.Open(t, q, settle.Registration{Workers: 2, Notify: func(n settle.Notice) { lost <- n }})
				ds := sqltest.Receive(t, c, 2)
				sqltest.Exec(t, &db.db, gone)
				select {
				case n := <-lost:
					assert.Equal(t, want.Kind, n.Kind)
					assert.Same(t, ds[0], n.Delivery)
					assert.ErrorIs(t, n.Err, want.Err)
				case <-time.After(deadline):
					require.Fail(t, "no notice was reported")
				}
				require.ErrorIs(t, sqltest.Settle(c, ds[0], ack), want.Err)
				require.NoError(t, sqltest.Settle(c, ds[1], ack), "the other row must keep its lease")
				assert.Empty(t, lost, "each loss must be reported once")
			})
		})
	}
}

// Another writer blocks renewals until the lease expires, which is reported. No other consumer
// claimed the row, so the ack succeeds once the writer is gone.
func TestLeaseRenewal_ReportsExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openFile(t, Options{BusyTimeout: 50 * time.Millisecond})
		q := newQueue(t, db, leased(200*time.Millisecond))
		sqltest.Publish(t, q, "a")
		lost := make(chan settle.Notice, 8)
		c := sqltest.Open(t, q, settle.Registration{Notify: func(n settle.Notice) { lost <- n }})
		d := sqltest.Receive(t, c, 1)[0]
		tx, err := db.SQL().Begin() // holds the write lock
		require.NoError(t, err)
		select {
		case n := <-lost:
			assert.Equal(t, settle.NoticeLeaseLost, n.Kind)
			assert.ErrorIs(t, n.Err, settle.ErrLeaseLost)
		case <-time.After(deadline):
			require.Fail(t, "no notice was reported")
		}
		err = sqltest.Settle(c, d, ack)
		require.Error(t, err)
		require.NotErrorIs(t, err, settle.ErrLeaseLost, "a busy database is a retryable error")
		require.NoError(t, tx.Rollback())
		require.NoError(t, sqltest.Settle(c, d, ack))
	})
}

// Renewals race with settlements of the same rows. No lease may be reported as lost.
func TestRenewalAndSettlementKeepOutOfEachOthersWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rows = 400
		db := openFile(t, Options{})
		const lease = 300 * time.Millisecond
		q := newQueue(t, db, leased(lease))
		all := make([]string, rows)
		for i := range all {
			all[i] = fmt.Sprint(i)
		}
		sqltest.Publish(t, q, all...)
		var lost atomic.Int64
		c := sqltest.Open(t, q, settle.Registration{Workers: rows, Notify: func(n settle.Notice) {
			if n.Kind == settle.NoticeLeaseLost {
				lost.Add(1)
			}
		}})
		ds := sqltest.Receive(t, c, rows)
		require.Len(t, ds, rows)
		var settling sync.WaitGroup
		for i := range 4 {
			settling.Go(func() {
				for j := i; j < rows; j += 4 {
					assert.NoError(t, sqltest.Settle(c, ds[j], ack))
					time.Sleep(lease / 100) // spreads the settlements over several renewals
				}
			})
		}
		settling.Wait()
		assert.Zero(t, lost.Load())
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	})
}

func TestClaimsComeInOrderAndNoMoreThanAsked(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, leased(time.Minute))
	var want []string
	for i := range 50 {
		want = append(want, fmt.Sprintf("%02d", i))
	}
	sqltest.Publish(t, q, want...)
	c := sqltest.Open(t, q, settle.Registration{Workers: 50})
	var got []string
	for len(got) < 50 {
		ds := sqltest.Receive(t, c, 7)
		require.LessOrEqual(t, len(ds), 7)
		got = append(got, sqltest.Bodies(ds)...)
	}
	assert.Equal(t, want, got)
	assert.Equal(t, 50, c.Traits().Prefetch, "a claim takes no more than the free workers")
}

func TestClose_ReleasesUnsettledRows(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, leased(time.Hour))
	sqltest.Publish(t, q, "a")
	c, err := q.Open(t.Context(), sqltest.Registration(settle.Registration{}))
	require.NoError(t, err)
	d := sqltest.Receive(t, c, 1)[0]
	require.NoError(t, c.Close(t.Context()))
	require.ErrorIs(t, sqltest.Settle(c, d, ack), settle.ErrLeaseLost)
	again := sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{}), 1)[0]
	assert.Equal(t, 2, again.Attempt, "the attempt counts, because the handler may have started")
}

func TestAShutdownReturnsPromptlyWhileAnotherProcessWrites(t *testing.T) {
	db := openFile(t, Options{BusyTimeout: time.Hour})
	q := newQueue(t, db, leased(time.Minute))
	c := sqltest.Open(t, q, settle.Registration{})
	tx, err := db.SQL().Begin()
	require.NoError(t, err)
	defer tx.Rollback()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := c.Receive(ctx, make([]*settle.Delivery, 1))
		done <- err
	}()
	cancel()
	select {
	case err := <-done:
		require.Error(t, err)
	case <-time.After(deadline):
		require.Fail(t, "Receive still waits for the other writer")
	}
}
