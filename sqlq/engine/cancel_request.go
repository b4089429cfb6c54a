package engine

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// This file cancels messages that only their own session can end while their handler is at work: the handler's transaction has the row locked, or the row
// is the head of a FIFO line, whose next must not begin beside it. Who cancels leaves a request in the table, in a group that nobody
// consumes. The session finds it and ends the handler's context; and if the handler then has failed, it accepts the request, by deleting it, and drops the message.
// A request that was taken back before that is not accepted, so that both know what became of the message.

const (
	requestPatience = 10 * time.Second // of who cancels, with a handler that does not end
	requestPause    = 50 * time.Millisecond
)

// requests are the statements about them. A request has the id of its row, and a name of its own, in the column of unique keys.
type requests struct{ expire, add, remove, list *statement }

// requestGroup is where the requests lie that are about a group's messages.
func requestGroup(group string) string { return group + "/cancel" }

// newRequests makes the statements; nil if the table has no place for requests.
func newRequests(l *Layout) (*requests, error) {
	if !l.holds() || l.Misfit(RoleGroup, requestGroup(l.GroupValue)) != nil {
		return nil, nil
	}
	group, until := fmt.Sprintf("%s = %s AND %s IS NOT NULL", l.Q(RoleGroup), l.In(RoleGroup, ":hold_group"), l.Q(RoleUnique)), l.Q(RoleRetryAfter) // as the index of unique keys has it
	now := l.d.Now(l.Column(RoleRetryAfter))
	all, err := l.compileAll([]string{
		fmt.Sprintf("DELETE FROM %s WHERE %s AND %s <= %s", l.Ref(), group, until, now),
		l.hold().Row(),
		fmt.Sprintf("DELETE FROM %s WHERE %s AND %s = %s", l.Ref(), group, l.Q(RoleUnique), l.In(RoleUnique, ":unique")),
		fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %s > %s", l.Q(RoleUnique), l.Ref(), group, until, now),
	})
	if err != nil {
		return nil, err
	}
	return &requests{all[0], all[1], all[2], all[3]}, nil
}

// about returns the values of a request.
func (m *messages) about(request string) *values {
	return m.values(values{unique: &unique{key: request, group: requestGroup(m.l.GroupValue), holdFor: micros(6 * requestPatience), id: newID()}})
}

// removeRequest reports whether the request was there.
func (m *messages) removeRequest(ctx context.Context, request string) (there bool, err error) {
	err = m.q.db.Transact(ctx, m.q.db.DB, func(ex Execer) error {
		n, err := m.requests.remove.exec(m.q.db.bound(ctx), ex, m.about(request))
		there = n > 0
		return err
	})
	return there, err
}

// cancelByRequest has the session that is at work on a message cancel it. busy is the error of an attempt to do so without.
func (q *Queue) cancelByRequest(ctx context.Context, id string, busy error) error {
	m, err := q.messages(ctx, q.db.DB, "")
	if err != nil || m.requests == nil {
		return errors.Join(busy, err)
	}
	info, err := q.Get(ctx, id) // whose ID is as its session writes it
	switch {
	case errors.Is(err, sqlq.ErrNotFound):
		return err
	case err != nil:
		return errors.Join(busy, err)
	}
	request := info.ID + " " + newID()
	err = q.db.Transact(ctx, q.db.DB, func(ex Execer) error {
		vs := m.about(request)
		if _, err := m.requests.expire.exec(q.db.bound(ctx), ex, vs); err != nil {
			return err
		}
		_, err := m.requests.add.exec(q.db.bound(ctx), ex, vs)
		return err
	})
	if err != nil {
		return errors.Join(busy, m.failed("requesting cancellation of message "+id, err))
	}
	if shared, err := q.db.Shared(ctx); err == nil {
		shared.hub.requested(q.key)
	}
	for until, accepted := time.Now().Add(requestPatience), false; ; {
		err := q.cancelNow(ctx, id)
		if err != nil && ctx.Err() != nil && !errors.Is(err, sqlq.ErrNotFound) {
			err = errors.Join(busy, context.Cause(ctx))
		}
		if errors.Is(err, sqlq.ErrInWork) && ctx.Err() == nil && time.Now().Before(until) {
			time.Sleep(requestPause)
			continue
		}
		if !accepted {
			there, failed := m.takeBack(ctx, request)
			switch {
			case err == nil:
				return nil
			case there || failed != nil:
				return errors.Join(err, failed)
			}
			accepted = true
			if errors.Is(err, sqlq.ErrInWork) { // its session is about to drop it; if that is killed now, it is free
				ctx, until = context.WithoutCancel(ctx), time.Now().Add(requestPatience)
				continue
			}
		}
		if errors.Is(err, sqlq.ErrNotFound) { // its session has dropped it
			return nil
		}
		return err
	}
}

// takeBack is removeRequest for who has left the request, whose context may have ended.
func (m *messages) takeBack(ctx context.Context, request string) (there bool, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pingTimeout)
	defer cancel()
	return m.removeRequest(ctx, request)
}

// listener looks for requests about the messages that a session has in work.
type listener struct {
	s    *core
	now  chan struct{} // a token if somebody in this process has just left one
	stop context.CancelFunc
	loop sync.WaitGroup
}

// listen begins that.
func (s *core) listen() {
	ctx, cancel := context.WithCancel(context.Background())
	l := &listener{s: s, now: make(chan struct{}, 1), stop: cancel}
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
			if len(s.work.idle(time.Since(s.epoch)-old)) > 0 {
				l.look(ctx)
			}
		}
	})
}

// look has the handlers know whose messages are to be cancelled. If there is no answer the next look has one.
func (l *listener) look(ctx context.Context) {
	s := l.s
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	m, err := s.queue.messages(ctx, s.queue.db.DB, "")
	if err != nil || m.requests == nil {
		return
	}
	open, err := m.requests.list.column(ctx, s.queue.db.DB, m.about(""))
	if err != nil {
		return
	}
	for _, one := range open {
		var request sql.NullString
		if request.Scan(one) != nil {
			continue
		}
		if r := s.work.request(request.String); r != nil {
			s.reg.Notify(settle.Notice{Kind: settle.NoticeCancelled, Delivery: &r.Delivery, Err: cancelledRow(s.source, r.id)})
		}
	}
}

// requested is told that somebody in this process has left a request about a message of the queue.
func (s *core) requested() {
	if s.listener == nil {
		return
	}
	select {
	case s.listener.now <- struct{}{}:
	default:
	}
}

func (l *listener) close() {
	if l == nil {
		return
	}
	l.stop()
	l.loop.Wait()
}

// request notes a request, and returns its row if the handler does not know yet; nil: there is nobody to be told.
func (w *work) request(request string) *row {
	id := request[:max(0, strings.LastIndexByte(request, ' '))] // which may have spaces itself
	w.mu.Lock()
	defer w.mu.Unlock()
	for r := w.head; r != nil; r = r.next {
		if idText(r.id) == id && (r.state == rowIdle || r.state == rowRenewing) {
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

// accept accepts the requests by which messages are dropped. Where one was taken back the message is given back instead.
func (s *core) accept(ctx context.Context, batch []settle.Settlement) (back []*settle.Settlement) {
	for i := range batch {
		one := &batch[i]
		if one.Verdict.Action != settle.ActionDrop || !errors.Is(one.Verdict.Cause, settle.ErrCancelled) {
			continue
		}
		r, ok := one.Delivery.Native.(*row)
		if !ok || r.sess != s {
			continue
		}
		s.work.mu.Lock()
		request := r.request
		s.work.mu.Unlock()
		if request == "" || r.accepted {
			continue
		}
		m, err := s.queue.messages(ctx, s.queue.db.DB, "")
		if err == nil {
			r.accepted, err = m.removeRequest(ctx, request)
		}
		if !r.accepted || err != nil {
			one.Verdict = settle.Verdict{Action: settle.ActionRelease}
			back = append(back, one)
		}
	}
	return back
}

// gaveBack says of messages that were to be dropped, and were not, that they come again.
func (s *core) gaveBack(back []*settle.Settlement) {
	for _, one := range back {
		if one.Err == nil {
			one.Err = fmt.Errorf("%s: row %s: the cancel request was withdrawn: %w", s.source, idText(one.Delivery.Native.(*row).id), settle.ErrLeaseLost)
		}
	}
}
