package consume

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file runs the queries of one queue's poll.

const (
	// shortPollRows is the number of rows from which a queue is too long for [schema.ShortPoller].
	shortPollRows = 64
	// maxDueWait is the longest wait that a poll reports.
	maxDueWait = time.Hour
)

// due returns when the next row is claimable, and when the next delayed row is, or never. It may omit a
// row that a later poll finds in time. With all, it ignores the cursor.
func (s *consumer) due(ctx context.Context, all bool) (next, later time.Duration, err error) {
	v := s.values()
	in := s.claims.scope()
	v.Among = in.ids
	look := in.scan(&s.cursor, in.Due)
	if s.cursor.checks() || all || s.sleeper.expects(s.queue.DB.Poll) {
		look.from = nil // an expected row may sort before rows that were already claimed
	}
	look.bind(&v)
	ctx, end := s.admitCall(ctx)
	defer end()
	defer s.activity.polled.Store(true)
	ctx = hook.SQLPoll(ctx)
	soon := 2 * s.queue.DB.Poll // covers the rows that the table poller reports
	if in.DueSoon != nil && !s.manyDueSoon && s.queue.DB.Poll <= maxDueWait {
		v.Delay = schema.Micros(soon)
		v.Limit = shortPollRows
		next, later, complete, err := s.pollShort(ctx, in.DueSoon, &v)
		if complete || err != nil {
			return next, later, err
		}
	}
	var at [2]*int64
	if _, err := driver.QueryOne(ctx, s.queue.DB.DB, in.Due.SQL, in.Due.Args(&v), &at[0], &at[1]); err != nil {
		return never, never, err
	}
	next = dueWait(at[0])
	later = dueWait(at[1])
	s.manyDueSoon = later < soon
	return next, later, nil
}

// pollShort computes the result of due from a list of rows. complete is false if the list may lack some.
func (s *consumer) pollShort(ctx context.Context, st *schema.Statement, v *schema.Values) (next, later time.Duration, complete bool, err error) {
	rows, err := s.queue.DB.DB.Query(ctx, st.SQL, st.Args(v)...)
	if err != nil {
		return never, never, false, err
	}
	next = never
	later = never
	var count int64
	for ; err == nil && rows.Next(); count++ {
		var micros *int64
		err = rows.Scan(&micros)
		wait := dueWait(micros)
		next = min(next, wait)
		if wait > 0 {
			later = min(later, wait)
		}
	}
	return next, later, count < v.Limit, errors.Join(err, rows.Err(), rows.Close())
}

// dueWait converts a number that a poll has selected. NULL means never.
func dueWait(micros *int64) time.Duration {
	if micros == nil {
		return never
	}
	return time.Duration(min(*micros, maxDueWait.Microseconds())) * time.Microsecond
}
