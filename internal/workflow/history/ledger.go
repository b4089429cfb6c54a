package history

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
)

// This file decides where an entry is stored. A write replaces the whole column, so the column must stay small:
// once its finished entries exceed columnSize, they all move to rows. An entry that changes returns to the column.

const (
	columnSize = 4 << 10
	// columnSizeWithRows replaces columnSize once a job has rows. PostgreSQL compresses a row of more than 2 kB, or
	// moves its values out of line, with every write.
	columnSizeWithRows = 1400
	// MaxValue is the most bytes of one result or cursor, as JSON in UTF-8.
	MaxValue   = 1 << 20
	maxEntries = 200_000
	maxBytes   = 256 << 20
)

// ledger is a run's copy of the stored steps.
type ledger struct {
	layout
	entries  map[string]steplog.Entry   // with the marks, by name
	nested   map[string]map[string]bool // the names of the entries, by their Parent
	hasSteps bool
	resultIn string // the entry that holds the job's result, or empty

	readable int   // see [Stored]
	noRows   error // likewise
}

// layout is the part of a ledger that each write replaces.
type layout struct {
	header   steplog.Header
	head     string
	rows     steplog.Rows
	inColumn []string // in their order
	last     int      // the highest position
	size     int      // of all entries
}

func (l *ledger) load(s Stored) error {
	if len(s.Rows) != s.Log.Rows.Count {
		return fmt.Errorf("the job has %d rows in the table of steps, but should have %d", len(s.Rows), s.Log.Rows.Count)
	}
	*l = ledger{entries: map[string]steplog.Entry{}, nested: map[string]map[string]bool{}, readable: s.Readable, noRows: s.NoRows}
	l.layout = layout{header: s.Log.Header, head: s.Head, rows: s.Log.Rows}
	l.header.Resumed = false
	inRows := make([]steplog.Entry, len(s.Rows))
	for i, row := range s.Rows {
		var err error
		if inRows[i], err = steplog.ParseRow(row); err != nil {
			return err
		}
		l.last = max(l.last, inRows[i].Position)
	}
	inColumn := slices.Concat(s.Log.Entries, s.Log.Marks)
	for _, e := range inColumn {
		l.last = max(l.last, e.Position)
	}
	for _, e := range inRows {
		l.put(e)
		l.size += e.Size()
	}
	for _, e := range inColumn {
		// The delivery of a signal adds its entry without seeing the marks, and must not replace a finished wait.
		if _, isStored := l.entries[e.Name]; isStored {
			continue
		}
		if e.Position == 0 && !e.IsMark() {
			l.last++
			e.Position = l.last
		}
		if s.Log.Resumed {
			e = resumed(e)
		}
		l.put(e)
		l.size += e.Size()
		l.inColumn = append(l.inColumn, e.Name)
	}
	return nil
}

// resumed returns an entry after a resume or a redrive, which revives failed children and renews the starts of steps.
func resumed(e steplog.Entry) steplog.Entry {
	e.Revive = e.IsOpenCall()
	if e.Kind == steplog.Begun {
		e.Starts = 0
		e.Failure = nil
	}
	return e
}

// staysInColumn reports whether other processes or a resume need to find e there.
func staysInColumn(e steplog.Entry, now time.Time) bool {
	return e.IsOpenCall() || e.IsOpenAwait() || e.Kind == steplog.Sleep && e.Until.After(now) || e.Starts > 0
}

func (l *ledger) find(name string) (steplog.Entry, bool) {
	e, found := l.entries[name]
	return e, found
}

func (l *ledger) put(e steplog.Entry) {
	l.remove(e.Name)
	l.entries[e.Name] = e
	l.hasSteps = l.hasSteps || !e.IsMark() && e.Kind != steplog.Signal
	if e.Result != nil {
		l.resultIn = e.Name
	}
	if e.Parent != "" && l.nested[e.Parent] == nil {
		l.nested[e.Parent] = map[string]bool{}
	}
	if e.Parent != "" {
		l.nested[e.Parent][e.Name] = true
	}
}

func (l *ledger) remove(name string) {
	parent := l.entries[name].Parent
	if delete(l.nested[parent], name); len(l.nested[parent]) == 0 {
		delete(l.nested, parent)
	}
	if l.resultIn == name {
		l.resultIn = ""
	}
	delete(l.entries, name)
}

// allows reports whether the job may get a format although it could continue without it.
func (l *ledger) allows(format int) bool { return max(l.header.Format, l.readable) >= format }

// place completes r, whose edits are set, with its write and its layout.
func (l *ledger) place(r *Revision, now time.Time) error {
	r.layout = l.layout
	r.header.Revision = steplog.NewRevision()
	r.OldHead = l.head
	column, err := l.edit(r)
	if err != nil {
		return err
	}
	movable := 0
	for _, e := range column {
		if !staysInColumn(e, now) {
			movable += e.Size()
		}
		if e.Format() > 1 {
			r.header.Format = e.Format()
		}
		r.header.HasChildren = r.header.HasChildren || e.Batch != ""
	}
	limit := columnSize
	if l.rows.Count > 0 {
		limit = columnSizeWithRows
	}
	canMove := l.noRows == nil && movable > limit
	if !canMove || max(r.header.Format, l.readable) < 2 {
		err := r.setColumn(column)
		switch {
		case !errors.Is(err, record.ErrTooLarge):
			return err
		case l.noRows != nil:
			return fmt.Errorf("the job's steps together: %w; more need the table of steps: %v", err, l.noRows)
		}
	}
	r.header.Format = 2
	if r.rows.ID == "" {
		r.rows.ID = rand.Text()
	}
	var staying []steplog.Entry
	for _, e := range column {
		if staysInColumn(e, now) {
			staying = append(staying, e)
			continue
		}
		row, err := steplog.RowOf(e)
		if err != nil {
			return err
		}
		r.Insert = append(r.Insert, row)
	}
	r.rows.Count += len(r.Insert)
	if err := r.setColumn(staying); err != nil {
		return fmt.Errorf("the job's open waits together: %w", err)
	}
	return nil
}

// edit applies the edits of r to its counts and its rows. It returns the entries that are in no row afterwards.
func (l *ledger) edit(r *Revision) (column []steplog.Entry, err error) {
	wasInColumn := make(map[string]bool, len(l.inColumn))
	for _, name := range l.inColumn {
		wasInColumn[name] = true
		if _, edited := r.edits[name]; !edited {
			column = append(column, l.entries[name])
		}
	}
	count := len(l.entries)
	for name, e := range r.edits {
		old, existed := l.find(name)
		if existed {
			count--
			r.size -= old.Size()
		}
		if existed && !wasInColumn[name] {
			r.Delete = append(r.Delete, steplog.KeyOf(name))
			r.rows.Count--
		}
		if e == nil {
			continue
		}
		if size := len(e.Value) + len(e.Damaged); size > MaxValue {
			return nil, fmt.Errorf("%w: %d bytes of JSON, but at most %d fit; store large values elsewhere and return a reference", record.ErrTooLarge, size, MaxValue)
		}
		switch e.Position = old.Position; {
		case e.IsMark():
			e.Position = 0
		case e.Position == 0:
			r.last++
			e.Position = r.last
		}
		count++
		r.size += e.Size()
		column = append(column, *e)
	}
	if count > maxEntries || r.size > maxBytes {
		return nil, fmt.Errorf("the job's steps together: %w: a job can have %d steps of %d MiB in all; use a job.Loop whose iterations repeat their names, or child jobs",
			record.ErrTooLarge, maxEntries, maxBytes>>20)
	}
	slices.SortFunc(column, func(a, b steplog.Entry) int { return cmp.Or(a.Position-b.Position, cmp.Compare(a.Name, b.Name)) })
	return column, nil
}

func (r *Revision) setColumn(entries []steplog.Entry) (err error) {
	log := steplog.Log{Header: r.header, Rows: r.rows}
	log.Add(entries...)
	r.inColumn = make([]string, len(entries))
	for i, e := range entries {
		r.inColumn[i] = e.Name
	}
	r.RowsID = r.rows.ID
	r.Column, err = log.Encode()
	r.head = r.Head()
	return err
}
