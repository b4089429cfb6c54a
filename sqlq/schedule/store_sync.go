package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file makes the schedules under a prefix equal to a list. A sync reserves the prefix as a name, so
// that equal prefixes take turns. It then locks the rows that differ, applies the rule of a put to all of
// them in memory, and only then writes.

// Sync makes the schedules whose names begin with prefix equal to the list, in one transaction. It puts
// those that are new or differ, and deletes those that are not listed. An empty list deletes all of them.
// No character of prefix is special, and an empty prefix selects the whole store.
//
// End the prefix with a separator. Sync fails if it would delete a name that continues the prefix's last letter
// or digit with another, as "user/10" continues "user/1".
//
// Like Put, Sync ends no pause, and keeps the instants that are due. It does not write an unchanged
// schedule. Concurrent calls with the same prefix take turns, so the result is one of their lists.
//
// Each name must begin with prefix, and occur once. If a schedule is invalid, nothing changes, and the error
// names that schedule and is marked with [settle.Permanent].
func (s *Store) Sync(ctx context.Context, prefix string, schedules []Stored) error {
	doing := fmt.Sprintf("syncing %.300q", prefix)
	list, err := s.listFor(prefix, schedules)
	if err != nil {
		return settle.Permanent(fmt.Errorf("%s: %s: %w", s.Name(), doing, err))
	}
	var equal bool
	err = s.read(ctx, doing, func(ctx context.Context, t *storeTable, ex driver.Execer) (err error) {
		switch list.fenced = s.inTx && t.isMySQL(); {
		case list.fenced:
			return nil
		case !s.inTx:
			ex = database.Primary(t.DB)
		}
		equal, err = list.isStored(ctx, t, ex)
		return err
	})
	if err != nil || equal {
		return err
	}
	return s.write(ctx, doing, list.store)
}

// syncList is the validated argument of Sync.
type syncList struct {
	prefix string
	puts   map[string]*storedPut
	// fenced means that only a locking read sees the latest rows, as in a caller's transaction on MySQL. That
	// read also locks gaps. A placeholder at each end of the prefix keeps those apart from other prefixes.
	fenced bool
}

func (s *Store) listFor(prefix string, schedules []Stored) (*syncList, error) {
	if !isStoredName(prefix) || len(prefix) == maxName {
		return nil, fmt.Errorf("invalid prefix; use at most %d bytes of UTF-8 without control characters", maxName-1)
	}
	l := &syncList{prefix: prefix, puts: make(map[string]*storedPut, len(schedules))}
	whens := storedWhens{}
	for i := range schedules {
		name := schedules[i].Name
		put, err := s.newPut(&schedules[i], whens)
		switch {
		case err != nil:
		case !strings.HasPrefix(name, prefix):
			err = errors.New("the name does not begin with the prefix; add the prefix, or use Put")
		case l.puts[name] != nil:
			err = errors.New("the name occurs twice; list each schedule once")
		}
		if err != nil {
			return nil, fmt.Errorf("schedule %.300q: %w", name, err)
		}
		l.puts[name] = put
	}
	return l, nil
}

// has reports whether the list has the row as it is.
func (l *syncList) has(r *storedRow) bool {
	put := l.puts[r.name]
	return put != nil && r.hasDefinition(put.def) && (r.paused || !put.paused)
}

// continuesWord reports whether name, which begins with prefix, continues the prefix's last word or number.
func continuesWord(prefix, name string) bool {
	inWord := func(r rune, _ int) bool { return unicode.In(r, unicode.Letter, unicode.Number, unicode.Mark) }
	return inWord(utf8.DecodeLastRuneInString(prefix)) && inWord(utf8.DecodeRuneInString(name[len(prefix):]))
}

// isStored reports whether the table equals the list already.
func (l *syncList) isStored(ctx context.Context, t *storeTable, ex driver.Execer) (bool, error) {
	equal, count := true, 0
	err := t.scanPrefix(ctx, ex, l.prefix, false, func(r *storedRow) bool {
		count++
		equal = l.has(r)
		return equal
	})
	return equal && count == len(l.puts), err
}

// store makes the table equal to the list.
func (l *syncList) store(ctx context.Context, t *storeTable, tx driver.Execer) error {
	reserved := []string{l.prefix}
	if l.fenced {
		reserved = append(reserved, t.prefixEnd(l.prefix))
	}
	for _, name := range reserved {
		if err := t.reserve(ctx, tx, name); err != nil {
			return err
		}
	}
	c, err := l.lockChanges(ctx, t, tx, reserved)
	switch {
	case err != nil:
		return err
	case c.invalid != nil:
		return cmp.Or(t.remove(ctx, tx, c.placeholders...), settle.Permanent(c.invalid))
	}
	if err := t.replace(ctx, tx, c.updated); err != nil {
		return err
	}
	contested, err := t.insertMissing(ctx, tx, c.created)
	for i := 0; i < len(contested) && err == nil; i++ { // another transaction has just created one of them
		err = t.put(ctx, tx, l.puts[contested[i].name])
	}
	if err != nil {
		return err
	}
	return t.remove(ctx, tx, c.deleted...)
}

// syncChanges are the writes of a sync, each sorted by name.
type syncChanges struct {
	created, updated      rowSet
	deleted, placeholders []string
	invalid               error // the first reason to write nothing
}

// lockChanges locks the reserved rows and those that differ from the list, and returns what to write.
func (l *syncList) lockChanges(ctx context.Context, t *storeTable, tx driver.Execer, reserved []string) (c syncChanges, err error) {
	missing := maps.Clone(l.puts)
	differing := slices.Clone(reserved)
	err = t.scanPrefix(ctx, tx, l.prefix, l.fenced, func(r *storedRow) bool {
		switch {
		case l.has(r):
			delete(missing, r.name)
		case l.puts[r.name] == nil && !r.isPlaceholder() && continuesWord(l.prefix, r.name):
			c.invalid = fmt.Errorf("the sync would delete %q, which continues the last word or number of the prefix; "+
				"end the prefix with a separator such as \"/\", or remove that schedule with Delete", r.name)
			differing = reserved // so that it locks no schedule of another owner
		case r.name != l.prefix:
			differing = append(differing, r.name)
		}
		return c.invalid == nil
	})
	if err != nil {
		return c, err
	}
	var now time.Time
	var old storedRow
	put := func(r *storedRow, set *rowSet) {
		old = *r
		if err := l.puts[r.name].apply(r, now); err != nil && c.invalid == nil {
			c.invalid = fmt.Errorf("schedule %q: %w", r.name, err)
		}
		set.add(&old, r)
	}
	for names := range slices.Chunk(differing, maxNamed) {
		rows, clock, err := t.lockAll(ctx, tx, names)
		if err != nil {
			return c, err
		}
		now = cmp.Or(clock, now)
		for _, r := range rows {
			delete(missing, r.name)
			if r.isPlaceholder() {
				c.placeholders = append(c.placeholders, r.name)
			}
			if l.puts[r.name] == nil {
				c.deleted = append(c.deleted, r.name)
			} else if !l.has(r) {
				put(r, &c.updated)
			}
		}
	}
	if now.IsZero() { // not even the reserved row exists
		return c, errStoreSuppressed
	}
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		put(&storedRow{name: name}, &c.created)
	}
	return c, nil
}
