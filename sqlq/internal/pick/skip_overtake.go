package pick

import (
	"context"
	"math"
)

// This file keeps limited values from starving a quiet one. Among many limited values, some value is
// nearly always below its limit for a moment, and its old rows would fill every search.
//
// A [rotation] would prevent that too. But it stores every waiting row, and does not start similar
// backlogs oldest first, so only queues that ask for fairness have one.

const (
	smallBacklog = 8    // rows; smaller backlogs are not ranked
	maxSurveyed  = 2048 // marks; a survey stops there, because each search visits every mark
)

// overtake gives every second search to the values with the smallest backlogs.
func (k *skipper) overtake(ctx context.Context, s *search) error {
	k.overtook = !k.overtook
	if !k.overtook || s.full() {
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

// countBacklogs marks and counts the rows after the frontier, and chooses none.
func (k *skipper) countBacklogs(ctx context.Context, s *search) error {
	hasCapacity := func() bool { return len(k.marks) < maxSurveyed }
	return k.survey(s, hasCapacity, func(at *bound) (bool, error) {
		pass := k.passer(at)
		return k.read(ctx, s, s.set.columns(), at, k.page, func(r Row) bool {
			v, _ := s.set.match(r.value)
			pass(v, r.Position)
			return true
		})
	})
}

// largeBacklogs returns the values outside the set whose backlog is over twice the smallest of them.
func (k *skipper) largeBacklogs(set *exclusions) (values []value) {
	smallest := math.MaxInt32 / 2
	for v := range k.marks {
		if !set.has(v) {
			smallest = min(smallest, k.backlogs[v])
		}
	}
	for v, rows := range k.backlogs {
		if rows > max(2*smallest, smallBacklog) && !set.has(v) {
			values = append(values, v)
		}
	}
	return values
}
