package consume

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// inFlight holds the rows that a session has claimed but not settled, oldest first. It keeps the
// renewal and settlement of a row from overlapping, and ensures that a row is settled once.
type inFlight struct {
	initial rowState // the state of a newly claimed row

	mu      sync.Mutex // guards the fields below and the marked fields of row
	head    *row
	tail    *row
	byID    map[any]*row  // the latest claim of each id, keyed by [schema.MapKey]
	renewed chan struct{} // closed when the running renewal ends; nil if there is none
}

// add appends rows that were claimed at the given time.
func (w *inFlight) add(rows []*row, at time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byID == nil {
		w.byID = make(map[any]*row)
	}
	for _, r := range rows {
		key := schema.MapKey(r.id)
		if r.Attempt != 1 || r.Crashes > 0 { // a first attempt is a new message, even if the id is reused
			if before := w.byID[key]; before != nil {
				before.again = true
			}
		}
		w.byID[key] = r
		r.state = w.initial
		r.claimed = at
		r.firstAt = at
		w.push(r)
	}
}

// empty reports whether no row is in flight.
func (w *inFlight) empty() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.head == nil
}

// push appends r. The caller holds mu.
func (w *inFlight) push(r *row) {
	r.prev = w.tail
	r.next = nil
	if w.tail == nil {
		w.head = r
	} else {
		w.tail.next = r
	}
	w.tail = r
}

// remove removes r permanently. The caller holds mu.
func (w *inFlight) remove(r *row) {
	w.unlink(r)
	if key := schema.MapKey(r.id); w.byID[key] == r {
		delete(w.byID, key)
	}
}

// unlink removes r from the list. The caller holds mu.
func (w *inFlight) unlink(r *row) {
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
	r.next = nil
	r.prev = nil
}

// job is one settlement of a batch that is cleared to run.
type job struct {
	s        *settle.Settlement
	row      *row
	touched  bool // the delivery still owned the row
	over     bool // the row is no longer in flight
	unlocked bool // its advisory lock was released by a commit
}

// begin marks the rows of a batch as settling and returns them. It sets the errors of the other
// settlements. lost has the rows that a renewal found lost, each reported once. begin waits for at
// most one renewal.
func (w *inFlight) begin(ctx context.Context, sess *core, batch []settle.Settlement) (jobs []job, lost []*row) {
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
			// The next renewal may start before we wake. It must skip the remaining rows, or we
			// would wait again for each.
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
			s.Err = fmt.Errorf("%s: row %s is already being settled", sess.source, schema.IDText(r.id))
		case r.state == rowLost:
			r.state = rowDone
			lost = append(lost, r)
			fallthrough
		default:
			s.Err = lostRow(sess.source, r.id)
			if r.cancelled {
				s.Err = cancelledRow(sess.source, r.id)
			}
		}
	}
	return jobs, lost
}

// want marks whether a settlement is waiting for the batch's rows. The caller holds the inFlight
// mutex.
func want(sess *core, batch []settle.Settlement, wanted bool) {
	for i := range batch {
		if r, ok := batch[i].Delivery.Native.(*row); ok && r.sess == sess {
			r.wanted = wanted
		}
	}
}

// wait waits for the running renewal. The caller holds mu, which is released during the wait.
func (w *inFlight) wait(ctx context.Context) error {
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

// end records the results of jobs. After success or a final error, a row is no longer in flight.
func (w *inFlight) end(jobs []job) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range jobs {
		r := jobs[i].row
		if err := jobs[i].s.Err; err != nil && !isGone(err) && !settle.IsPermanent(err) && !isDeferred(err) {
			r.state = rowIdle
			continue
		}
		r.state = rowDone
		jobs[i].over = true
		w.remove(r)
	}
}

// isGone reports whether err means that the delivery lost its row to another consumer or a
// cancellation.
func isGone(err error) bool {
	return errors.Is(err, settle.ErrLeaseLost) || errors.Is(err, settle.ErrCancelled)
}

// isDeferred reports whether err means that the row was deferred in place.
func isDeferred(err error) bool {
	var refused *settle.RefusedError
	return errors.As(err, &refused) && refused.PutOff
}

// find returns the in-flight row with the id, or nil.
func (w *inFlight) find(id any) *row {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.byID[schema.MapKey(id)]
}

// status reports whether an in-flight row is known to be cancelled, or was claimed again by this
// session.
func (w *inFlight) status(r *row) (cancelled, again bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return r.cancelled, r.again
}

// idle returns the rows claimed up to the given time whose handlers are presumably running. It
// omits rows that are cancelled or whose settlement may have committed.
func (w *inFlight) idle(upTo time.Duration) []*row {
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

// stale returns the ids of in-flight rows last claimed or renewed before the given time, usually
// none. It omits rows whose transaction outlived their lease.
func (w *inFlight) stale(before time.Duration) (ids []any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for r := w.head; r != nil && r.claimed < before; r = r.next {
		if r.tx == nil || r.tx.owner.Load() != txOverdue {
			ids = append(ids, r.id)
		}
	}
	return ids
}

// due marks the idle rows claimed up to the given time as renewing, and returns them.
func (w *inFlight) due(upTo time.Duration) []*row {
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

// propose records for each row the token that its renewal may have written.
func (w *inFlight) propose(rows []*row, next []any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, r := range rows {
		r.propose(next[i])
	}
}

// takeAll returns the rows that are still in flight when the session ends.
func (w *inFlight) takeAll() []*row {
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

// request records a cancellation request. It returns the row if its handler must still be notified,
// or nil.
func (w *inFlight) request(request string) *row {
	id := request[:max(0, strings.LastIndexByte(request, ' '))] // the id may contain spaces
	w.mu.Lock()
	defer w.mu.Unlock()
	for r := w.head; r != nil; r = r.next {
		if schema.IDText(r.id) == id && (r.state == rowIdle || r.state == rowRenewing) {
			first := r.request == ""
			r.request = request
			if first {
				return r
			}
			return nil
		}
	}
	return nil
}
