package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/settingname"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads stored schedules.

const (
	defaultStorePage = 100
	maxStorePage     = 1000
)

// Get returns a schedule, or [ErrNoEntry]. The result can be changed and passed to Put.
func (s *Store) Get(ctx context.Context, name string) (found Stored, err error) {
	err = s.read(ctx, fmt.Sprintf("reading %.300q", name), func(ctx context.Context, t *storeTable, ex driver.Execer) error {
		if !isStoredName(name) {
			return ErrNoEntry
		}
		args := schema.Args{}
		rows, now, err := t.selectRows(ctx, ex, t.byName([]string{name}, args), args)
		if err != nil || len(rows) == 0 {
			return cmp.Or(err, ErrNoEntry)
		}
		found = rows[0].stored(rows[0].times.parse(), now)
		return nil
	})
	return found, err
}

// List returns the schedules whose names begin with prefix, sorted bytewise. No character of prefix is
// special. limit is the size of the page: 100 if it is not positive, and at most 1,000.
//
// after is empty for the first page. For each further page, pass the next of the previous one. next is
// empty on the last page.
func (s *Store) List(ctx context.Context, prefix, after string, limit int) (page []Stored, next string, err error) {
	limit = min(cmp.Or(max(limit, 0), defaultStorePage), maxStorePage)
	err = s.read(ctx, "listing schedules", func(ctx context.Context, t *storeTable, ex driver.Execer) error {
		switch {
		case !isStoredName(after):
			return settle.Permanent(t.Reject(settingname.After, fmt.Sprintf("invalid position %.40q", after), "pass the next of the previous page"))
		case !isStoredName(prefix):
			return nil // no name begins with it
		}
		from := t.DB.Dialect.First(t.Ref()+" WHERE schedule_name >= :start AND schedule_name <> :after ORDER BY schedule_name", limit+1)
		rows, now, err := t.selectRows(ctx, ex, from, schema.Args{"start": t.text(max(prefix, after)), "after": t.text(after)})
		if err != nil {
			return err
		}
		whens := storedWhens{}
		for _, r := range rows {
			switch {
			case !strings.HasPrefix(r.name, prefix):
			case len(page) == limit:
				next = page[limit-1].Name
			default:
				page = append(page, r.stored(whens.get(r.times).When, now))
			}
		}
		return nil
	})
	return page, next, err
}

// Overdue counts the schedules whose enqueue fails, or has been due for more than a minute, and returns one
// of them. It also works while no process serves the store. Its cost grows only with the count.
func (s *Store) Overdue(ctx context.Context) (count int, example Stored, err error) {
	var name string
	err = s.read(ctx, "counting overdue schedules", func(ctx context.Context, t *storeTable, ex driver.Execer) (err error) {
		count, name, err = t.late(ctx, ex)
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
