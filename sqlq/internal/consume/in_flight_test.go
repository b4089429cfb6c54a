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

// On a slow database one renewal follows the other without a gap. A settlement of many rows
// waits for the one that is under way, and for no other. There is no database here: a renewal is a time in which it has its rows.
func TestASettlementWaitsForOneRenewal(t *testing.T) {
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

		// What could not be settled is renewed again.
		for i := range jobs {
			jobs[i].s.Err = errors.New("the database is away")
		}
		renewing.Wait()
		s.inFlight.end(jobs)
		assert.Equal(t, len(batch), len(s.inFlight.due(0)))
	})
}

// A row is found by its id for as long as it is in work, and of two with one id the later. Nothing is kept of those that have left.
func TestRowsInWorkAreFoundByID(t *testing.T) {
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

			anew := claim(1, 2)
			assert.True(t, renewed.again, "the row was claimed anew")
			end(renewed)
			assert.True(t, w.find(id(1)) == anew, "the end of the earlier delivery is not that of the later")

			another := claim(1, 1)
			assert.False(t, anew.again, "another message has got the id")
			assert.True(t, w.find(id(1)) == another)

			end(anew)
			end(another)
			claim(3, 1)
			assert.Len(t, w.takeAll(), 1)
			assert.Empty(t, w.byID)
		})
	}
}
