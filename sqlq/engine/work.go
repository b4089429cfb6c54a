package engine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// work is what a session has claimed and not settled, the longest held first.
// It keeps renewal and settlement of one row apart, and sees to it that a row
// is settled once.
type work struct {
	mu      sync.Mutex // guards what follows, and what row says it guards
	head    *row
	tail    *row
	byID    map[any]*row  // the last that was claimed of each id, by [mapKey]
	renewed chan struct{} // closed when the renewal under way has ended; nil: none
}

// add appends rows that were claimed at the given time.
func (w *work) add(rows []*row, at time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byID == nil {
		w.byID = make(map[any]*row)
	}
	for _, r := range rows {
		key := mapKey(r.id)
		if r.Attempt != 1 { // a first one is another message, whatever its id
			if before := w.byID[key]; before != nil {
				before.again = true
			}
		}
		w.byID[key] = r
		r.claimed, r.firstAt = at, at
		w.push(r)
	}
}

// empty reports whether no row is in work.
func (w *work) empty() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.head == nil
}

// push appends r. The caller holds mu.
func (w *work) push(r *row) {
	r.prev, r.next = w.tail, nil
	if w.tail == nil {
		w.head = r
	} else {
		w.tail.next = r
	}
	w.tail = r
}

// remove takes r out for good. The caller holds mu.
func (w *work) remove(r *row) {
	w.unlink(r)
	if key := mapKey(r.id); w.byID[key] == r {
		delete(w.byID, key)
	}
}

// unlink takes r out of the order. The caller holds mu.
func (w *work) unlink(r *row) {
	if r.prev == nil {
		w.head = r.next
	} else {
		r.prev.next = r.next
	}
	if r.next == nil {
		w.tail = r.prev
	} else {
		r.next.prev = r.prev
	}
	r.next, r.prev = nil, nil
}

// job is one settlement of a batch that may go ahead.
type job struct {
	s        *settle.Settlement
	row      *row
	touched  bool // the row was still the delivery's
	over     bool // the row is no longer in work
	unlocked bool // its advisory lock was released by a commit
}

// begin marks the rows of a batch as in settlement and returns them. The others
// of the batch get their errors; lost are those that a renewal has found lost, each of them
// once. It waits for a renewal that has one of them, and for no second.
func (w *work) begin(ctx context.Context, sess *core, batch []settle.Settlement) (jobs []job, lost []*row) {
	jobs = make([]job, 0, len(batch))
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range batch {
		s := &batch[i]
		r, ok := s.Delivery.Native.(*row)
		if !ok || r.sess != sess {
			s.Err = fmt.Errorf("%s: delivery belongs to another session: %w", sess.source, settle.ErrLeaseLost)
			continue
		}
		s.Err = nil
		for r.state == rowRenewing && s.Err == nil {
			// The next renewal may begin before we wake. It has to leave all the rest alone: else we wait anew for each row.
			want(sess, batch[i:], true)
			s.Err = w.wait(ctx)
			want(sess, batch[i:], false)
		}
		switch {
		case s.Err != nil:
		case r.state == rowIdle || r.state == rowInTx:
			r.state = rowSettling
			jobs = append(jobs, job{s: s, row: r})
		case r.state == rowSettling:
			s.Err = fmt.Errorf("%s: row %s is already being settled", sess.source, idText(r.id))
		case r.state == rowLost:
			r.state = rowDone
			lost = append(lost, r)
			fallthrough
		default:
			if s.Err = lostRow(sess.source, r.id); r.cancelled {
				s.Err = cancelledRow(sess.source, r.id)
			}
		}
	}
	return jobs, lost
}

// want notes of the rows of a batch whether a settlement waits for them. The caller holds the mu of the session's work.
func want(sess *core, batch []settle.Settlement, wanted bool) {
	for i := range batch {
		if r, ok := batch[i].Delivery.Native.(*row); ok && r.sess == sess {
			r.wanted = wanted
		}
	}
}

// wait waits for the renewal under way. The caller holds mu, which is free meanwhile.
func (w *work) wait(ctx context.Context) error {
	done := w.renewed
	w.mu.Unlock()
	defer w.mu.Lock()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("sqlq: waiting for a lease renewal: %w", context.Cause(ctx))
	}
}

// end takes the errors of jobs as how their settlement ended: without one, or
// with one that is final, the row is no longer in work.
func (w *work) end(jobs []job) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range jobs {
		r := jobs[i].row
		if err := jobs[i].s.Err; err != nil && !isGone(err) && !settle.IsPermanent(err) && !isPutOff(err) {
			r.state = rowIdle
			continue
		}
		r.state = rowDone
		jobs[i].over = true
		w.remove(r)
	}
}

// isGone reports whether err says that a row is not its delivery's any more: it is another's, or its message was cancelled.
func isGone(err error) bool {
	return errors.Is(err, settle.ErrLeaseLost) || errors.Is(err, settle.ErrCancelled)
}

// isPutOff reports whether err says that a row was put off where it lies.
func isPutOff(err error) bool {
	var refused *settle.RefusedError
	return errors.As(err, &refused) && refused.PutOff
}

// find returns the row of the id that is in work; nil: there is none.
func (w *work) find(id any) *row {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.byID[mapKey(id)]
}

// knows reports whether it is known of a row in work that its message was cancelled, or that this session has claimed it anew.
func (w *work) knows(r *row) (cancelled, again bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return r.cancelled, r.again
}

// idle returns the rows claimed up to the given time whose handlers are at work, as far as is known, without those whose
// settlement may be committed, and those of which it is known that they are cancelled.
func (w *work) idle(upTo time.Duration) []*row {
	w.mu.Lock()
	defer w.mu.Unlock()
	var rows []*row
	for r := w.head; r != nil && r.claimed <= upTo; r = r.next {
		if r.state == rowIdle && !r.unsure && !r.cancelled {
			rows = append(rows, r)
		}
	}
	return rows
}

// stale returns the ids of rows in work that were claimed or renewed last before the given time: mostly none. Those whose transaction has outlived
// their lease are free for others.
func (w *work) stale(before time.Duration) (ids []any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for r := w.head; r != nil && r.claimed < before; r = r.next {
		if r.tx == nil || r.tx.owner.Load() != txOverdue {
			ids = append(ids, r.id)
		}
	}
	return ids
}

// due marks the idle rows claimed up to the given time as in renewal and returns them.
func (w *work) due(upTo time.Duration) []*row {
	w.mu.Lock()
	defer w.mu.Unlock()
	var rows []*row
	for r := w.head; r != nil && r.claimed <= upTo; r = r.next {
		if r.state == rowIdle && !r.wanted {
			r.state = rowRenewing
			rows = append(rows, r)
		}
	}
	if len(rows) > 0 {
		w.renewed = make(chan struct{})
	}
	return rows
}

// propose notes of each row the token that its renewal may have written.
func (w *work) propose(rows []*row, next []any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, r := range rows {
		r.propose(next[i])
	}
}

// left returns the rows that are in work, for the end of the session.
func (w *work) left() []*row {
	w.mu.Lock()
	defer w.mu.Unlock()
	var rows []*row
	for w.head != nil {
		r := w.head
		w.remove(r)
		r.state = rowDone
		rows = append(rows, r)
	}
	return rows
}
