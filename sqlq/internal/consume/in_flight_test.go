package consume

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// claimedRows returns a session with n rows in flight, whose token is 10.
func claimedRows(n int) (*session, []*row) {
	s := &session{settler: &settler{core: &core{epoch: time.Now()}}}
	s.holder = &lease{s: s}
	rows := make([]*row, n)
	for i := range rows {
		r := &row{sess: s.core, id: int64(i)}
		r.Native = r
		r.flight.Init(&s.inFlight, r, r.id, 1, int64(10))
		rows[i] = r
	}
	s.track(rows, 0)
	return s, rows
}

func acksOf(rows []*row) []settle.Settlement {
	batch := make([]settle.Settlement, len(rows))
	for i, r := range rows {
		batch[i].Delivery = &r.Delivery
	}
	return batch
}

// On a slow database, renewals run back to back. Settling many rows must wait only for the current
// renewal. A sleep stands in for the database.
func TestInFlight_SettlementWaitsForOnlyOneRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const renewal = time.Second
		s, rows := claimedRows(100)
		ctx, cancel := context.WithTimeout(t.Context(), 15*renewal)
		defer cancel()
		var renewing sync.WaitGroup
		renewing.Go(func() {
			for due := s.inFlight.BeginRenewal(0); len(due) > 0 && ctx.Err() == nil; due = s.inFlight.BeginRenewal(0) {
				time.Sleep(renewal)
				for _, r := range due {
					r.flight.Failed(-1) // so that they stay due
				}
			}
		})
		synctest.Wait()

		jobs := s.awaitSettlements(ctx, acksOf(rows))
		assert.Len(t, jobs, len(rows), "rows that may be settled")
		assert.Equal(t, renewal, s.now())

		// Rows that failed to settle are renewed again.
		renewing.Wait()
		for i := range jobs {
			jobs[i].s.Err = errors.New("the database is unavailable")
			assert.False(t, s.endSettlement(&jobs[i]))
		}
		assert.Len(t, s.inFlight.BeginRenewal(0), len(rows))
	})
}

func TestInFlight_SettlementThatStopsWaitingCanBeRepeated(t *testing.T) {
	s, rows := claimedRows(1)
	s.inFlight.BeginRenewal(0)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	batch := acksOf(rows)
	assert.Empty(t, s.awaitSettlements(ended, batch))
	assert.ErrorIs(t, batch[0].Err, context.Canceled)

	rows[0].flight.Renewed(int64(20), 1, 1)
	assert.Len(t, s.awaitSettlements(t.Context(), batch), 1)
	assert.NoError(t, batch[0].Err)
}

// A renewal has committed its token, but has not yet recorded it in the row.
func TestFenced_WaitsForARunningRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, rows := claimedRows(1)
		s.inFlight.BeginRenewal(0)
		go func() {
			synctest.Wait()
			rows[0].flight.Renewed(int64(20), 1, 1)
		}()
		var tried []any
		err := s.fenced(t.Context(), rows[0], func(vs *schema.Values) (bool, error) {
			tried = append(tried, vs.Token)
			return false, nil
		})
		assert.Equal(t, []any{int64(10), int64(20)}, tried)
		assert.ErrorIs(t, err, settle.ErrLeaseLost)
	})
}

// The watcher can find a row missing because its ack has just deleted it.
func TestNotifyCancelled_LeavesSettlingRowAlone(t *testing.T) {
	s, rows := claimedRows(1)
	jobs := s.awaitSettlements(t.Context(), acksOf(rows))
	require.Len(t, jobs, 1)
	jobs[0].touched = true
	s.notifyCancelled(rows[0])
	s.concludeOn(t.Context(), nil, pointers(jobs))
	assert.NoError(t, jobs[0].s.Err)
	assert.Equal(t, inflight.Owned, rows[0].standing())
}
