package engine

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// This file is how a session finds out that a message which it has in work was cancelled: by itself or by others, its row is out of the
// queue, and nobody else can have had it: whoever deletes a row by hand cancels its message. Who cancels in this process tells the session. A lease finds out when it is renewed, and the forms
// that hold a row by something else than a column look once in a while. A settlement finds out in any case.

// cancelledRow is the error of a delivery whose message was cancelled.
func cancelledRow(source string, id any) error {
	return fmt.Errorf("%s: row %s: %w", source, idText(id), settle.ErrCancelled)
}

// parted says why a row is not as its delivery had it: its message was cancelled, or the row is another's. Any other error says that it is not known.
func (s *core) parted(ctx context.Context, r *row) error {
	known, again := s.work.knows(r)
	if !known && !again {
		gone, err := s.vanished(ctx, r)
		if err != nil {
			return fmt.Errorf("%s: row %s: checking whether it still exists: %w", s.source, idText(r.id), err)
		}
		known = gone && s.holder.ours(r)
	}
	if known {
		return cancelledRow(s.source, r.id)
	}
	return lostRow(s.source, r.id)
}

// tellCancelled has the handler of a row know that its message was cancelled, once.
func (s *core) tellCancelled(r *row) {
	s.work.mu.Lock()
	told := r.cancelled || r.state != rowIdle && r.state != rowRenewing // a settlement finds out by itself
	r.cancelled = r.cancelled || !told
	s.work.mu.Unlock()
	if !told {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeCancelled, Delivery: &r.Delivery, Err: cancelledRow(s.source, r.id)})
	}
}

// cancelled is told of each message of the queue that somebody in this process has cancelled.
func (s *core) cancelled(id any) {
	r := s.work.find(id)
	if r == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), pingTimeout)
	defer cancel()
	if gone, err := s.vanished(ctx, r); gone && err == nil { // the id may be another message's by now
		s.tellCancelled(r)
	}
}

// lookout looks once in a while whether the rows that are long in work are still there.
type lookout struct {
	stop context.CancelFunc
	loop sync.WaitGroup
}

// lookOut begins that. held reports whether nobody else can have a row until now.
func (s *core) lookOut(held func(*row) bool) *lookout {
	ctx, cancel := context.WithCancel(context.Background())
	l := &lookout{stop: cancel}
	l.loop.Go(func() {
		ticker := time.NewTicker(watchEvery)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}
			for _, r := range s.missing(ctx, s.work.idle(time.Since(s.epoch)-watchEvery/2)) {
				if held(r) {
					s.tellCancelled(r)
				}
			}
		}
	})
	return l
}

func (l *lookout) close() {
	l.stop()
	l.loop.Wait()
}

// missing returns those of the rows that are not in the queue any more. If there is no answer the next look has one.
func (s *core) missing(ctx context.Context, rows []*row) (gone []*row) {
	if len(rows) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if s.texts.there == nil { // SQLite finds one row by its index, and a list of them by a look at all
		for _, r := range rows {
			if out, err := s.vanished(ctx, r); err == nil && out {
				gone = append(gone, r)
			}
		}
		return gone
	}
	ids := make([]any, len(rows))
	for i, r := range rows {
		ids[i] = r.id
	}
	vs := s.values()
	vs.among = s.queue.db.Dialect.List(ids)
	there, err := s.texts.there.column(ctx, s.queue.db.DB, &vs)
	if err != nil {
		return nil
	}
	known := make(map[any]bool, len(there))
	for _, id := range there {
		known[mapKey(id)] = true
	}
	for _, r := range rows {
		if !known[mapKey(r.id)] {
			gone = append(gone, r)
		}
	}
	if len(gone) > 0 && s.unseen(ctx) != nil {
		return nil
	}
	return gone
}
