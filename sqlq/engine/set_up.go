package engine

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backoff"
)

// This file is about a database that refuses a session as it is set up, whatever the row: a right, a table or an index is gone. With the session all
// that its handlers have in hand would be lost, and mostly that can be settled, now or once the set-up is right again.

const (
	firstSetUpPause   = 100 * time.Millisecond // between two looks whether it is right again
	longestSetUpPause = 5 * time.Second
)

// endures waits, as long as there are rows in work, until claims go again. It reports false if the session is over: it has none, or the
// table is another by now. cause is what a claim was refused with.
func (s *consumer) endures(ctx context.Context, cause error) bool {
	select { // one receiver looks for all
	case s.enduring <- struct{}{}:
		defer func() { <-s.enduring }()
	case <-s.stopped:
		return true
	case <-ctx.Done():
		return true
	}
	gone := s.queue.db.Dialect.Stale(cause)
	for pause := firstSetUpPause; !s.work.empty(); pause = backoff.Next(pause, longestSetUpPause) {
		l, t, err := s.readAnew(ctx)
		next := err
		if err == nil {
			next = s.claims.probeBy(ctx, t, t.due)
		}
		switch {
		case next == nil && l.serves(s.layout):
			if gone {
				s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: the claim index was dropped; claims now use the remaining indexes: %w", s.source, cause)})
			}
			s.claims.goBy(l, t)
			return true
		case !gone && s.claims.probe(ctx) == nil:
			return true
		case next == nil:
			return false
		}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeFailed, Err: errors.Join(s.queue.db.Dialect.Explain(s.source, cause), err)})
		select {
		case <-s.settled: // it may have been the last
		case <-s.stopped:
			return true
		case <-ctx.Done():
			return true
		case <-time.After(pause):
		}
	}
	return false
}

// readAnew reads the table as the next session would, and makes its statements.
func (s *consumer) readAnew(ctx context.Context) (*Layout, *texts, error) {
	call, cancel := s.patient(ctx)
	defer cancel()
	l, err := s.queue.layout(call, s.reg)
	if err != nil {
		return nil, nil, err
	}
	l.Use = s.layout.Use
	t, err := build(l, formOf(l.Form, l.d, s.transactional), s.reg.Batch, s.source)
	return l, t, err
}

// serves reports whether rows that are claimed by l can be settled by the statements of the layout old: it is the same table, with the same
// columns as far as these have a role.
func (l *Layout) serves(old *Layout) bool {
	if l.Ref() != old.Ref() || l.Columns() != old.Columns() {
		return false
	}
	for _, name := range l.Columns() {
		if !reflect.DeepEqual(l.found[name], old.found[name]) {
			return false
		}
	}
	return true
}
