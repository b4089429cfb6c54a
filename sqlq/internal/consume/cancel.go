package consume

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// cancelRequests are the pending requests to cancel in-flight messages of a queue. A request is a row
// id, a space and a unique suffix.
type cancelRequests interface {
	// List returns the requests.
	List(ctx context.Context) ([]any, error)
	// Remove deletes a request and reports whether it was still pending.
	Remove(ctx context.Context, request string) (bool, error)
}

// This file detects the cancellation of in-flight messages. A message counts as cancelled if its
// row has left the queue while no other consumer can have held it, which includes a manual DELETE.
// A Cancel in this process notifies the consumer directly. Otherwise the consumer polls for its
// long-running rows, and every renewal and settlement finds out.

// cancelledRow returns the error of a delivery whose message was cancelled.
func cancelledRow(source string, id any) error {
	return fmt.Errorf("%s: row %s: %w", source, schema.IDText(id), settle.ErrCancelled)
}

// lossReason explains why a row changed under its delivery: the message was cancelled, or another
// consumer took it. Any other error means that the reason is unknown.
func (s *core) lossReason(ctx context.Context, r *row) error {
	known, again := s.inFlight.status(r)
	if !known && !again {
		gone, err := s.rowGone(ctx, r)
		if err != nil {
			return fmt.Errorf("%s: row %s: checking whether it still exists: %w", s.source, schema.IDText(r.id), err)
		}
		known = gone && s.holder.ours(r)
	}
	if known {
		return cancelledRow(s.source, r.id)
	}
	return lostRow(s.source, r.id)
}

// notifyCancelled notifies the row's handler of the cancellation, at most once.
func (s *core) notifyCancelled(r *row) {
	s.inFlight.mu.Lock()
	// A running settlement detects the cancellation itself, and reads r.cancelled without the lock.
	notify := !r.cancelled && (r.state == rowIdle || r.state == rowRenewing)
	if notify {
		r.cancelled = true
	}
	s.inFlight.mu.Unlock()
	if notify {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeCancelled, Delivery: &r.Delivery, Err: cancelledRow(s.source, r.id)})
		if schema.LeaseOf(&s.layout.Table) == 0 { // with a lease, the hold already outlasts it
			s.changeCancelHold(s.stmts.Predecessors.Extend, &s.checks.extendHold, r)
		}
	}
}

// cancelled is called for each message of the queue that this process cancels.
func (s *core) cancelled(id any) {
	r := s.inFlight.find(id)
	if r == nil {
		return
	}
	ctx, cancel := context.WithTimeout(s.background, PingTimeout)
	defer cancel()
	if gone, err := s.rowGone(ctx, r); gone && err == nil { // the id may have been reused
		s.notifyCancelled(r)
	}
}

// cancelWatcher periodically checks that long-running rows still exist.
type cancelWatcher struct {
	stop context.CancelFunc
	loop sync.WaitGroup
}

// watchCancellations starts a cancelWatcher. held reports whether the row has been held exclusively
// so far.
func (s *core) watchCancellations(held func(*row) bool) *cancelWatcher {
	ctx, cancel := context.WithCancel(s.background)
	l := &cancelWatcher{stop: cancel}
	l.loop.Go(func() {
		ticker := time.NewTicker(watchEvery)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}
			rows := s.inFlight.idle(time.Since(s.epoch) - watchEvery/2)
			if len(rows) == 0 {
				continue
			}
			gone, err := s.missing(ctx, rows)
			s.checks.missing.Record(ctx, s.reg.Logger, missingTask, err)
			for _, r := range gone {
				if ctx.Err() == nil && held(r) {
					s.notifyCancelled(r)
				}
			}
		}
	})
	return l
}

func (l *cancelWatcher) close() {
	l.stop()
	l.loop.Wait()
}

// missing returns the rows that are no longer in the queue. After an error, there may be more.
func (s *core) missing(ctx context.Context, rows []*row) (gone []*row, err error) {
	ctx, cancel := context.WithTimeout(ctx, PingTimeout)
	defer cancel()
	if s.stmts.Existing == nil { // SQLite uses the index for one id but scans the table for a list
		for _, r := range rows {
			out, failed := s.rowGone(ctx, r)
			err = cmp.Or(err, failed)
			if out {
				gone = append(gone, r)
			}
		}
		return gone, err
	}
	ids := make([]any, len(rows))
	for i, r := range rows {
		ids[i] = r.id
	}
	vs := s.values()
	vs.Among = s.queue.DB.Dialect.List(ids)
	there, err := s.stmts.Existing.Column(ctx, s.queue.DB.DB, &vs)
	if err != nil {
		return nil, err
	}
	known := make(map[any]bool, len(there))
	for _, id := range there {
		known[schema.MapKey(id)] = true
	}
	for _, r := range rows {
		if !known[schema.MapKey(r.id)] {
			gone = append(gone, r)
		}
	}
	if len(gone) > 0 {
		if err := s.hiddenRowsError(ctx); err != nil {
			return nil, err
		}
	}
	return gone, nil
}

// cancelListener polls for cancellation requests for in-flight messages.
type cancelListener struct {
	s    *core
	now  chan struct{} // signalled when this process records a request
	stop context.CancelFunc
	loop sync.WaitGroup
}

// poll notifies the handlers whose messages have a request.
func (l *cancelListener) poll(ctx context.Context) {
	s := l.s
	call, cancel := context.WithTimeout(ctx, PingTimeout)
	defer cancel()
	open, err := s.queue.Requests.List(call)
	s.checks.requests.Record(ctx, s.reg.Logger, requestsTask, err)
	if err != nil {
		return
	}
	for _, one := range open {
		var request sql.NullString
		if request.Scan(one) != nil {
			continue
		}
		if r := s.inFlight.request(request.String); r != nil {
			s.reg.Notify(settle.Notice{Kind: settle.NoticeCancelled, Delivery: &r.Delivery, Err: cancelledRow(s.source, r.id)})
		}
	}
}

func (l *cancelListener) close() {
	if l == nil {
		return
	}
	l.stop()
	l.loop.Wait()
}

// listen starts a cancelListener.
func (s *core) listen() {
	ctx, cancel := context.WithCancel(s.background)
	l := &cancelListener{s: s, now: make(chan struct{}, 1), stop: cancel}
	s.listener = l
	l.loop.Go(func() {
		ticker := time.NewTicker(watchEvery)
		defer ticker.Stop()
		for {
			old := watchEvery / 2
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			case <-l.now:
				old = 0
			}
			if len(s.inFlight.idle(time.Since(s.epoch)-old)) > 0 {
				l.poll(ctx)
			}
		}
	})
}

// requested is called when this process records a cancellation request for a message of the queue.
func (s *core) requested() {
	if s.listener == nil {
		return
	}
	select {
	case s.listener.now <- struct{}{}:
	default:
	}
}

// acceptCancelRequests accepts the requests of messages that are about to be dropped. A message
// whose request was withdrawn is released instead.
func (s *core) acceptCancelRequests(ctx context.Context, batch []settle.Settlement) (back []*settle.Settlement) {
	for i := range batch {
		one := &batch[i]
		if one.Verdict.Action != settle.ActionDrop || !errors.Is(one.Verdict.Cause, settle.ErrCancelled) {
			continue
		}
		r, ok := one.Delivery.Native.(*row)
		if !ok || r.sess != s {
			continue
		}
		s.inFlight.mu.Lock()
		request := r.request
		s.inFlight.mu.Unlock()
		if request == "" || r.accepted {
			continue
		}
		var err error
		r.accepted, err = s.queue.Requests.Remove(ctx, request)
		if !r.accepted || err != nil {
			one.Verdict = settle.Verdict{Action: settle.ActionRelease}
			back = append(back, one)
		}
	}
	return back
}

// reportWithdrawn reports that messages were released instead of dropped, and will be redelivered.
func (s *core) reportWithdrawn(back []*settle.Settlement) {
	for _, one := range back {
		if one.Err == nil {
			one.Err = fmt.Errorf("%s: row %s: the cancel request was withdrawn: %w", s.source, schema.IDText(one.Delivery.Native.(*row).id), settle.ErrLeaseLost)
		}
	}
}
