package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file is about rows on lease that somebody else has locked, such as a person who looks
// at one with FOR UPDATE, or a handler that writes to its own row in another transaction. A statement about
// many rows would wait for that one, and all others with it until their leases are over.

// ErrForeign reports that a leased row could not be written because another session has locked it
// or a related row. A retry may succeed.
var ErrForeign = errors.New("row or a related row is locked by another session")

// ErrWaited reports that a statement was cancelled because it took too long. It most likely waited
// for a lock on a referencing row, or on a row that a trigger writes. Other rows may still succeed.
var ErrWaited = errors.New("statement timed out waiting for a lock or a slow database")

// briefly does something that may wait for a lock of somebody else's, and ends it when there is still time to go on without that.
func (s *settler) briefly(ctx context.Context, most time.Duration, do func(context.Context) error) error {
	if server, ok := s.queue.db.Dialect.(Server); !ok || server.EndsWaits() {
		return do(ctx)
	}
	brief, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	err := do(brief)
	if err != nil && brief.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("%w: %w", ErrWaited, err)
	}
	return err
}

// short is how long a statement about rows on lease may wait.
func (s *settler) short() time.Duration {
	const least, most = 250 * time.Millisecond, time.Second
	span := s.layout.lease()
	return min(max(span/10, least), span/8, most)
}

// patiently is briefly for rows that no lease ends for: of the time that there is, each try has a third of what is left.
func (s *settler) patiently(ctx context.Context, do func(context.Context) error) error {
	end, ok := ctx.Deadline()
	if !ok {
		return do(ctx)
	}
	return s.briefly(ctx, time.Until(end)/3, do)
}

// afterwards returns a context for what has to be done whether or not there was time for a settlement: taking back what it did, and giving back a lock.
func afterwards(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), pingTimeout)
}

// waited reports whether a statement ended with err because of a lock of somebody else's.
func (s *core) waited(err error) bool {
	d, ok := s.queue.db.Dialect.(Server)
	return errors.Is(err, ErrWaited) || ok && d.Waited(err)
}

// held is what became of the rows of a statement that passes over those that are locked.
type held struct {
	mine map[int]bool // the entries that are still their delivery's; true: locked by us now
}

// lockFreeStep is the step that locks what can be locked without waiting.
func (s *settler) lockFreeStep(st *statement, e *entries) (Step, *held) {
	h := &held{mine: make(map[int]bool, e.len())}
	step := s.step(st, e, nil)
	step.Rows = func(rows Rows) error {
		for rows.Next() {
			var n, locked int
			if err := rows.Scan(&n, &locked); err != nil {
				return err
			}
			h.mine[n] = locked == 1
		}
		return nil
	}
	return step, h
}

// settleUnlocked settles those rows that nobody else has locked. The others have to be asked for again.
func (s *settler) settleUnlocked(ctx context.Context, todo []*job) {
	e := &entries{}
	for _, j := range todo {
		j.touched = false
		e.addRow(j, j.row)
	}
	var free, locked []*job
	err := s.briefly(ctx, s.short(), func(ctx context.Context) error {
		return s.run.run(ctx, func(ex Execer) error {
			free, locked = free[:0], locked[:0]
			step, h := s.lockFreeStep(s.texts.lockFree, e)
			if err := ex.Batch(ctx, []Step{step}); err != nil {
				return err
			}
			for n, ours := range h.mine {
				if ours {
					e.jobs[n].row.unsure = false // it is as its claim left it, and what was cut off cannot change it any more
					free = append(free, e.jobs[n])
				} else {
					locked = append(locked, e.jobs[n])
				}
			}
			if s.inLists(free) {
				return ex.Batch(ctx, s.steps(free))
			}
			return s.applyAll(ctx, ex, free)
		})
	})
	if err != nil && len(free) == 0 {
		s.fail(todo, err)
		return
	}
	for _, j := range locked {
		j.row.waits = true
	}
	s.fail(locked, ErrForeign)
	switch {
	case err != nil && s.waited(err):
		s.settleEach(ctx, free)
	case err != nil:
		s.settleApart(free, err, s.alone(ctx))
	}
	s.conclude(ctx, slices.DeleteFunc(todo, func(j *job) bool {
		return slices.Contains(locked, j) || err != nil && slices.Contains(free, j)
	}))
}

// maxWaits is how many rows may wait, one after the other, until the others are asked for again: it may be the table that is locked.
const maxWaits = 3

// settleEach settles rows one by one, so that one which waits for a lock keeps no other from being settled.
func (s *settler) settleEach(ctx context.Context, todo []*job) {
	by, waits := s.alone(ctx), 0
	for i, j := range todo {
		err := by([]*job{j})
		if err == nil {
			continue
		}
		s.settleAlone(j, err, by)
		if !j.row.waits || settle.IsRefused(j.s.Err) { // a trigger may say that it waited
			continue
		}
		j.s.Err = fmt.Errorf("%w: %w", ErrForeign, j.s.Err)
		if waits++; waits == maxWaits {
			s.fail(todo[i+1:], err)
			return
		}
	}
}

// renewUnlocked renews those rows that nobody else has locked, and tells of the others in late.
func (l *lease) renewUnlocked(ctx context.Context, rows []*row, next []any, kept []bool, late []error) error {
	s := l.s
	e, of := renewals(rows, next)
	return s.run.run(ctx, func(ex Execer) error {
		clear(kept)
		clear(late)
		step, h := s.lockFreeStep(s.texts.lockFreeToRenew, e)
		if err := ex.Batch(ctx, []Step{step}); err != nil {
			return err
		}
		var free []*row
		var at []int
		var tokens []any
		for n, ours := range h.mine {
			if i := of[n]; ours {
				free, at, tokens = append(free, rows[i]), append(at, i), append(tokens, next[i])
			} else {
				late[i] = ErrForeign
			}
		}
		if len(free) == 0 {
			return nil
		}
		renewed := make([]bool, len(free))
		if err := l.renewOn(ctx, ex, free, tokens, renewed); err != nil {
			return err
		}
		for n, i := range at {
			kept[i] = renewed[n]
		}
		return nil
	})
}
