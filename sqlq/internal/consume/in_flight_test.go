package consume

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// On a slow database, renewals run back to back. Settling many rows must wait only for the current
// renewal. A sleep stands in for the database.
func TestInFlight_SettlementWaitsForOnlyOneRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const renewal = time.Second
		s := &session{settler: &settler{core: &core{epoch: time.Now()}}}
		l := &lease{s: s, span: 2 * renewal}
		rows := make([]*row, 100)
		batch := make([]settle.Settlement, 100)
		for i := range rows {
			r := &row{sess: s.core, id: int64(i)}
			r.Native = r
			rows[i] = r
			batch[i].Delivery = &r.Delivery
		}
		s.inFlight.add(rows, 0)
		ctx, cancel := context.WithTimeout(t.Context(), 15*renewal)
		defer cancel()
		var renewing sync.WaitGroup
		renewing.Go(func() {
			for due := s.inFlight.due(0); len(due) > 0 && ctx.Err() == nil; due = s.inFlight.due(0) {
				late := slices.Repeat([]error{ErrSuppressed}, len(due)) // so that they stay due
				time.Sleep(renewal)
				l.renewedRows(due, make([]bool, len(due)), late, make([]any, len(due)), 0)
			}
		})
		synctest.Wait()

		jobs, _ := s.inFlight.begin(ctx, s.core, batch)
		assert.Equal(t, len(batch), len(jobs), "rows that may be settled")
		assert.Equal(t, renewal, time.Since(s.epoch))

		// Rows that failed to settle are renewed again.
		for i := range jobs {
			jobs[i].s.Err = errors.New("the database is away")
		}
		renewing.Wait()
		s.inFlight.end(jobs)
		assert.Equal(t, len(batch), len(s.inFlight.due(0)))
	})
}

// If two rows share an id, find returns the later one. Finished rows leave no entries behind.
func TestInFlight_FindsRowsByID(t *testing.T) {
	for name, id := range map[string]func(n byte) any{
		"numbers": func(n byte) any { return int64(n) },
		"bytes":   func(n byte) any { return []byte{n} },
	} {
		t.Run(name, func(t *testing.T) {
			s := &session{settler: &settler{core: &core{epoch: time.Now()}}}
			l := &lease{s: s, span: time.Minute}
			w := &s.inFlight
			claim := func(n byte, attempt int) *row {
				r := &row{sess: s.core, id: id(n)}
				r.Native = r
				r.Attempt = attempt
				w.add([]*row{r}, 0)
				return r
			}
			end := func(r *row) {
				jobs, _ := w.begin(t.Context(), s.core, []settle.Settlement{{Delivery: &r.Delivery}})
				w.end(jobs)
			}
			renewed := claim(1, 1)
			lost := claim(2, 1)
			l.renewedRows(w.due(0), []bool{true, false}, make([]error, 2), make([]any, 2), 0)
			assert.True(t, w.find(id(1)) == renewed, "a row that was renewed")
			assert.True(t, w.find(lost.id) == nil, "a row that is lost")

			reclaimed := claim(1, 2)
			assert.True(t, renewed.again, "the row was claimed again")
			end(renewed)
			assert.True(t, w.find(id(1)) == reclaimed, "ending the earlier delivery keeps the later one")

			another := claim(1, 1)
			assert.False(t, reclaimed.again, "a different message has reused the id")
			assert.True(t, w.find(id(1)) == another)

			end(reclaimed)
			end(another)
			claim(3, 1)
			assert.Len(t, w.takeAll(), 1)
			assert.Empty(t, w.byID)
		})
	}
}
