package engine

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

// On a slow database one renewal follows the other without a gap. A settlement of many rows
// waits for the one that is under way, and for no other. There is no database here: a renewal is a time in which it has its rows.
func TestASettlementWaitsForOneRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const renewal = time.Second
		s := &session{settler: &settler{core: &core{epoch: time.Now()}}}
		l := &lease{s: s, span: 2 * renewal}
		rows, batch := make([]*row, 100), make([]settle.Settlement, 100)
		for i := range rows {
			r := &row{sess: s.core, id: int64(i)}
			r.Native = r
			rows[i], batch[i].Delivery = r, &r.Delivery
		}
		s.work.add(rows, 0)
		ctx, cancel := context.WithTimeout(t.Context(), 15*renewal)
		defer cancel()
		var renewing sync.WaitGroup
		renewing.Go(func() {
			for due := s.work.due(0); len(due) > 0 && ctx.Err() == nil; due = s.work.due(0) {
				late := slices.Repeat([]error{errSwallowed}, len(due)) // so that they stay due
				time.Sleep(renewal)
				l.renewedRows(due, make([]bool, len(due)), late, make([]any, len(due)), 0)
			}
		})
		synctest.Wait()

		jobs, _ := s.work.begin(ctx, s.core, batch)
		assert.Equal(t, len(batch), len(jobs), "rows that may be settled")
		assert.Equal(t, renewal, time.Since(s.epoch))

		// What could not be settled is renewed again.
		for i := range jobs {
			jobs[i].s.Err = errors.New("the database is away")
		}
		renewing.Wait()
		s.work.end(jobs)
		assert.Equal(t, len(batch), len(s.work.due(0)))
	})
}
