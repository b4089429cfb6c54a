package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads stored schedules.

// Get returns a schedule, or [ErrNoEntry]. The result can be changed and passed to Put.
func (s *Store) Get(ctx context.Context, name string) (found Stored, err error) {
	err = s.read(ctx, fmt.Sprintf("reading %.300q", name), func(ctx context.Context, t *storeTable, ex driver.Execer) error {
		if !isStoredName(name) {
			return ErrNoEntry
		}
		args := schema.Args{}
		all, err := s.selectStored(ctx, t, ex, t.byName([]string{name}, args), args)
		if err != nil || len(all) == 0 {
			return cmp.Or(err, ErrNoEntry)
		}
		found = all[0]
		return nil
	})
	return found, err
}

// selectStored returns the schedules of a query that continues with from, with the states of their jobs.
func (s *Store) selectStored(ctx context.Context, t *storeTable, ex driver.Execer, from string, args schema.Args) (all []Stored, err error) {
	rows, now, err := t.selectRows(ctx, ex, from, args)
	if err != nil {
		return nil, err
	}
	jobs := s.findJobs(ctx, t, ex, rows)
	whens := storedWhens{}
	for _, r := range rows {
		if r.queueOrigin == queueUnknown && r.queue == defaultQueue(s.To) {
			r.queueOrigin = queueImplied
		}
		found := r.stored(whens.get(r.times).When, now)
		r.describe(&found, jobs[r.jobTable])
		found.LastJob.TableSchema = cmp.Or(found.LastJob.TableSchema, s.TableSchema)
		all = append(all, found)
	}
	return all, nil
}

// Overdue counts the schedules whose enqueue fails, or has been due for more than a minute, and returns one
// of them. It also works while no process serves the store. Unlike that of [Store.Problems], its cost grows
// only with the count.
func (s *Store) Overdue(ctx context.Context) (count int, example Stored, err error) {
	return s.count(ctx, "counting overdue schedules", func(ctx context.Context, t *storeTable, ex driver.Execer) (int, string, error) {
		return t.late(ctx, ex)
	})
}

// count returns the result of a counter, and the schedule that it names.
func (s *Store) count(ctx context.Context, doing string, counter func(context.Context, *storeTable, driver.Execer) (int, string, error)) (count int, example Stored, err error) {
	var name string
	err = s.read(ctx, doing, func(ctx context.Context, t *storeTable, ex driver.Execer) (err error) {
		count, name, err = counter(ctx, t, ex)
		return err
	})
	if err != nil || count == 0 {
		return 0, Stored{}, err
	}
	example, err = s.Get(ctx, name)
	if errors.Is(err, ErrNoEntry) { // it was just deleted
		return count, Stored{Name: name}, nil
	}
	return count, example, err
}
