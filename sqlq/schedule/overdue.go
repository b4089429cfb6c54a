package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the rows that no scheduler advances, and deletes those of retired entries.

var _ symptom.Scheduler = (*Scheduler)(nil)

// Len returns the number of entries. It is safe for concurrent use with Add and Remove.
func (s *Scheduler) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.Entries)
}

// storedEntry is a row of the table.
type storedEntry struct {
	Status
	id      string
	stored  string // its name in the table; Name is its selector
	last    stamp
	handled time.Time // the latest instant that a scheduler has published or skipped, or zero
}

// storedEntries returns the rows of entries, sorted by id, and the whole table.
func (r *runner) storedEntries(ctx context.Context) (all []storedEntry, index rowIndex, err error) {
	now, rows, err := r.read(ctx)
	if err != nil {
		return nil, index, err
	}
	index = indexRows(rows)
	r.adoptSuffixes(ctx, r.entries, index)
	defined := make(map[string]*entryState)
	for _, p := range r.entries {
		defined[p.id] = p
	}
	var parser entryState
	for _, id := range index.ids {
		if !isEntryRow(id) {
			continue
		}
		p := defined[id]
		if p == nil {
			p = parser.stored(id)
		}
		e := storedEntry{Status: Status{Name: index.selector(p.Name), Defined: defined[id] != nil}, id: id, stored: p.Name, last: rows[id]}
		e.fill(p, index.of(p), now)
		if last := e.last.orZero(); p.When == nil || includes(p.When, last) {
			e.handled = last
		}
		all = append(all, e)
	}
	return all, index, nil
}

// Overdue returns the entries of the table that the list of problems reports as overdue. It leaves out the
// rows that entries left behind when they got other times.
func (s *Scheduler) Overdue(ctx context.Context) (late []symptom.LateEntry, err error) {
	r, err := s.settings()
	if err != nil {
		return nil, err
	}
	all, _, err := r.storedEntries(ctx)
	if err != nil {
		return nil, err
	}
	punctual := make(map[string]bool)
	var lastRun time.Time
	for _, e := range all {
		if e.Overdue {
			continue
		}
		punctual[strings.ToLower(e.Name)] = true
		lastRun = latest(lastRun, e.handled)
	}
	for _, e := range all {
		if e.Overdue && (e.Defined || !punctual[e.Name]) {
			skipped := !e.Next.IsZero() && !lastRun.Before(e.Next)
			late = append(late, symptom.LateEntry{Scheduler: s.Name(), Name: e.Name, Due: e.Next, Defined: e.Defined, Skipped: skipped})
		}
	}
	return late, nil
}

// Forget deletes the overdue rows of an entry that was removed or renamed, so that it is no longer
// reported. Its [History] and its pause go with its last row. If the entry is added again, it starts like a new
// one: it is not paused, and does not make up for missed instants.
//
// Forget keeps rows that are on time, and those of s.Entries. It returns [ErrNoEntry] if it deletes
// nothing. It needs the DELETE privilege, and is safe for concurrent use.
func (s *Scheduler) Forget(ctx context.Context, name string) error {
	r, err := s.settings()
	if err != nil {
		return err
	}
	// SQLite reads an unknown quoted column as a string, so the DELETE could match every row of another table.
	if err := cmp.Or(r.table.Check(ctx)); err != nil {
		return r.table.Explain("reading the table", err)
	}
	all, rows, err := r.storedEntries(ctx)
	if err != nil {
		return err
	}
	stored, _, err := r.resolve(ctx, name, rows)
	if err != nil {
		return err
	}
	q := r.table.DB.Dialect.Quote
	statement := fmt.Sprintf("DELETE FROM %s WHERE %s = :id AND %s = :last", r.table.Ref(), q("entry"), q("last_at"))
	var deleted, named int64
	var pauseID string
	for _, e := range all {
		if !strings.EqualFold(e.stored, stored) {
			continue
		}
		named++
		pauseID = pauseRow(e.id)
		if e.Defined || !e.Overdue {
			continue
		}
		err := database.TransactLimited(ctx, r.table.DB, r.table.DB.Durable, func(ex driver.Execer) error {
			n, err := r.table.Exec(ctx, ex, statement, schema.Args{"id": e.id, "last": string(e.last)})
			deleted += n
			return err
		})
		if err != nil {
			return r.table.Explain(fmt.Sprintf("deleting entry %q", name), err)
		}
	}
	if deleted == 0 {
		return fmt.Errorf("%w: table %q has no retired entry %q; check the name, remove the entry from every scheduler, and wait until it is overdue", ErrNoEntry, r.Table, name)
	}
	err = r.deleteUnder(ctx, targetRows(stored)) // a scheduler that still has the entry inserts its row again
	if err == nil && deleted == named {          // otherwise the entry continues with other times
		given, suffix := splitSuffix(strings.ToLower(stored))
		prefixes := []string{runRows(stored), seedRow(stored), onceRow(stored), lastRow(stored), passedRow(stored), claimsOfSuffix(given, suffix), pauseID}
		for id := range rows.under(escape(given)) { // the bridges from the name, and that of its own service
			left, to, isBridge := strings.Cut(id, separator+bridgeMark)
			if leftName, _ := splitSuffix(left); isBridge && (left == escape(stored) || leftName == escape(given) && to == suffix) {
				prefixes = append(prefixes, id)
			}
		}
		for _, prefix := range prefixes {
			err = errors.Join(err, r.deleteUnder(ctx, prefix))
		}
	}
	return r.table.Explain(fmt.Sprintf("deleting the targets and runs of %q", name), err)
}

// deleteUnder deletes the rows whose ids begin with prefix.
func (r *runner) deleteUnder(ctx context.Context, prefix string) error {
	statement := fmt.Sprintf("DELETE FROM %s WHERE substr(%s, 1, %d) = :prefix", r.table.Ref(), r.table.DB.Dialect.Quote("entry"), len(prefix))
	_, err := r.table.Write(ctx, statement, schema.Args{"prefix": prefix})
	return err
}
