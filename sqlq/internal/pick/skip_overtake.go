package pick

import (
	"context"
	"math"
)

// This file keeps the keys with large backlogs from starving a key with few jobs, in a queue with a limit
// per key. A value is such a key, or a job type.
//
// The rule: every second search first takes rows of the values with the smallest backlogs. The other
// searches take the oldest rows, as usual.
//
// For example, 50 tenants have 10,000 old jobs each and a limit of one job at a time, and a new tenant
// enqueues one job. One of the 50 is nearly always below its limit for a moment, so its old rows would fill
// every search. With the rule, the new job starts within two searches of being counted.
//
// A [rotation] would prevent the starvation too. But it stores every waiting row, and does not start similar
// backlogs oldest first, so only queues that ask for fairness have one.

const (
	smallBacklog = 8    // rows; a backlog up to this size is never large
	maxCounted   = 2048 // values; counting stops there, because each search visits the mark of every value
)

// addSmallBacklogs applies the rule. On every second call, it adds the oldest rows of the values that are
// neither excluded nor have a large backlog.
func (k *skipper) addSmallBacklogs(ctx context.Context, s *search) error {
	k.smallFirst = !k.smallFirst
	if !k.smallFirst || s.full() {
		return nil
	}
	if s.since(k.endAt) >= scanEvery {
		if err := k.countBacklogs(ctx, s); err != nil {
			return err
		}
	}
	large := k.largeBacklogs(s.set)
	if len(large) == 0 {
		return nil
	}
	_, err := k.readExcept(ctx, s, s.set.with(large))
	return err
}

// countBacklogs reads the rows that no search has reached yet. It counts them by value and marks the first
// of each value, so that later searches find them. It adds no row to the search.
func (k *skipper) countBacklogs(ctx context.Context, s *search) error {
	hasCapacity := func() bool { return len(k.marks) < maxCounted }
	return k.survey(s, hasCapacity, func(at *bound) (bool, error) {
		pass := k.passer(at)
		return k.read(ctx, s, s.set.columns(), at, k.page, func(r Row) bool {
			v, _ := s.set.match(r.value)
			pass(v, r.Position)
			return true
		})
	})
}

// largeBacklogs returns the values that are not excluded, and whose backlog is over twice the smallest
// backlog of such a value. Of 3, 7, 9 and 500 rows, the last two are large; 7 is within smallBacklog.
func (k *skipper) largeBacklogs(excluded *exclusions) (values []value) {
	smallest := math.MaxInt32 / 2
	for v := range k.marks {
		if !excluded.has(v) {
			smallest = min(smallest, k.backlogs[v])
		}
	}
	for v, rows := range k.backlogs {
		if rows > max(2*smallest, smallBacklog) && !excluded.has(v) {
			values = append(values, v)
		}
	}
	return values
}
