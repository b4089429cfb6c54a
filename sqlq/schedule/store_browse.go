package schedule

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads pages of stored schedules.

const (
	defaultStorePage = 100
	maxStorePage     = 1000
)

// StoredFilter selects schedules by their state. The zero value selects all.
type StoredFilter string

// The filters of a [StoredQuery].
const (
	OnlyProblems StoredFilter = "problems" // those that [Store.Problems] counts
	OnlyPaused   StoredFilter = "paused"
)

// StoredQuery selects a page of schedules.
type StoredQuery struct {
	// Prefix is the beginning of their names. No character is special.
	Prefix string
	Only   StoredFilter
	// After is the Next of the previous page, and Before the Previous of the following page. Set at most one,
	// and neither for the first page.
	After, Before string
	// Limit is the size of the page: 100 if it is not positive, and at most 1,000.
	Limit int
}

// StoredPage is a page of schedules, sorted bytewise by name.
type StoredPage struct {
	Schedules []Stored
	// Total counts the schedules of all pages.
	Total int
	// Next and Previous are for [StoredQuery].After and Before. Each is empty if there is no such page.
	Next, Previous string
}

// List returns the schedules whose names begin with prefix, sorted bytewise. No character of prefix is
// special. limit is the size of the page: 100 if it is not positive, and at most 1,000.
//
// after is empty for the first page. For each further page, pass the next of the previous one. next is
// empty on the last page.
func (s *Store) List(ctx context.Context, prefix, after string, limit int) (page []Stored, next string, err error) {
	err = s.readPage(ctx, StoredQuery{Prefix: prefix, After: after, Limit: limit}, func(ctx context.Context, r *pageReader) (err error) {
		if page, err = r.rows(ctx, r.Limit+1); len(page) > r.Limit {
			page = page[:r.Limit]
			next = page[r.Limit-1].Name
		}
		return err
	})
	return page, next, err
}

// Browse is like [Store.List], but also filters by state, counts all pages, and pages backwards. It therefore
// scans the schedules under the prefix.
func (s *Store) Browse(ctx context.Context, q StoredQuery) (page StoredPage, err error) {
	err = s.readPage(ctx, q, func(ctx context.Context, r *pageReader) (err error) {
		read := r.counted
		if q.Only == OnlyProblems {
			read = r.ofProblems
		}
		page, err = read(ctx)
		if err == nil && r.Before != "" && len(page.Schedules) == 0 { // the earlier schedules are gone
			r.Before = ""
			page, err = read(ctx)
		}
		if len(page.Schedules) == 0 && page.Total > 0 && r.After != "" { // the later ones are gone
			page.Previous = r.After + " " // the next possible name
		}
		return err
	})
	return page, err
}

// pageReader reads one page.
type pageReader struct {
	StoredQuery
	store *Store
	table *storeTable
	ex    driver.Execer
}

// readPage validates q, and calls read unless no name can have the prefix.
func (s *Store) readPage(ctx context.Context, q StoredQuery, read func(context.Context, *pageReader) error) error {
	q.Limit = min(cmp.Or(max(q.Limit, 0), defaultStorePage), maxStorePage)
	return s.read(ctx, "listing schedules", func(ctx context.Context, t *storeTable, ex driver.Execer) error {
		switch {
		case !isStoredName(q.After):
			return settle.Permanent(t.Reject(hook.SettingAfter, fmt.Sprintf("invalid position %.40q", q.After), "pass the next of the previous page"))
		case !isStoredName(strings.TrimSuffix(q.Before, " ")):
			return settle.Permanent(t.Reject("Before", fmt.Sprintf("invalid position %.40q", q.Before), "pass the Previous of the following page"))
		case q.After != "" && q.Before != "":
			return settle.Permanent(t.Reject("Before", "After is set too", "set only one of them"))
		case q.Only != "" && q.Only != OnlyProblems && q.Only != OnlyPaused:
			return settle.Permanent(t.Reject("Only", fmt.Sprintf("unknown filter %.40q", q.Only), "use problems or paused"))
		case !isStoredName(q.Prefix):
			return nil
		}
		return read(ctx, &pageReader{q, s, t, ex})
	})
}

// matching returns the FROM and WHERE of the rows of all pages.
func (r *pageReader) matching(args schema.Args) string {
	from := r.table.through("PRIMARY") + " WHERE " + r.table.under(r.Prefix, args)
	if r.Only == OnlyPaused {
		from += " AND paused = 1"
	}
	return from
}

// rows returns up to limit schedules at the page's position.
func (r *pageReader) rows(ctx context.Context, limit int) ([]Stored, error) {
	args := schema.Args{"position": r.table.text(r.After + r.Before)}
	from := r.matching(args)
	switch {
	case r.Before != "":
		from += " AND schedule_name < :position ORDER BY schedule_name DESC"
	default:
		args["prefix"] = r.table.text(max(r.Prefix, r.After)) // SQLite uses only one lower bound
		from += " AND schedule_name <> :position ORDER BY schedule_name"
	}
	page, err := r.store.selectStored(ctx, r.table, r.ex, r.table.DB.Dialect.First(from, limit), args)
	if r.Before != "" {
		slices.Reverse(page)
	}
	return page, err
}

// counted returns a page of the rows that SQL can select.
func (r *pageReader) counted(ctx context.Context) (page StoredPage, err error) {
	if page.Schedules, err = r.rows(ctx, r.Limit); err != nil {
		return page, err
	}
	var first, last string
	if n := len(page.Schedules); n > 0 {
		first = page.Schedules[0].Name
		last = page.Schedules[n-1].Name
	}
	var earlier, later int
	args := schema.Args{"first": r.table.text(first), "last": r.table.text(last)}
	query := "SELECT count(*), count(CASE WHEN schedule_name < :first THEN 1 END), count(CASE WHEN schedule_name > :last THEN 1 END) FROM "
	_, err = r.table.QueryRow(ctx, r.ex, query+r.matching(args), args, &page.Total, &earlier, &later)
	if earlier > 0 {
		page.Previous = first
	}
	if later > 0 {
		page.Next = last
	}
	return page, err
}

// ofProblems returns a page of the schedules that need attention.
func (r *pageReader) ofProblems(ctx context.Context) (page StoredPage, err error) {
	names, _, err := r.store.problems(ctx, r.table, r.ex, r.Prefix)
	page.Total = len(names)
	start, _ := slices.BinarySearch(names, r.After+" ")
	end := min(start+r.Limit, len(names))
	if r.Before != "" {
		end, _ = slices.BinarySearch(names, r.Before)
		start = max(end-r.Limit, 0)
	}
	if start == end {
		return page, err
	}
	if start > 0 {
		page.Previous = names[start]
	}
	if end < len(names) {
		page.Next = names[end-1]
	}
	args := schema.Args{}
	page.Schedules, err = r.store.selectStored(ctx, r.table, r.ex, r.table.byName(names[start:end], args), args)
	return page, err
}
