package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads a narrowed stream. One query finds the end of a window in the index, and the next ones
// select the candidates before that end. A rare match therefore never makes a statement long.
//
// A window of a stream that is paged by offset includes all rows with its last key.

const (
	firstWindow = 1024 // rows in a stream's first window; each further window is four times as long
	maxWindow   = 16384
	// slowWindow ends the growth of windows in which SQL searches the bodies, whose size is unknown.
	slowWindow = 200 * time.Millisecond
)

// window is the part of a narrowed stream that was read last.
type window struct {
	size     int      // the length of the next window; 0 at first
	end      []string // the sort keys of its last row; nil if the last candidate or the range ends it
	rejected int      // its rows that are not candidates
	isSparse bool     // all of its candidates fitted into one step
}

// unindexed returns a condition that no planner can use to choose an index. It keeps an empty one empty.
func unindexed(condition string) string {
	if condition == "" {
		return ""
	}
	return "CASE WHEN " + condition + " THEN 1 ELSE 0 END = 1"
}

// readWindow reads the candidates in the window that follows the position after.
func (s *jobSearch) readWindow(ctx context.Context, st *stream, after []any) error {
	w := &st.window
	w.size = max(w.size, firstWindow)
	size := w.size
	if s.rowLimit > 0 {
		size = min(size, s.rowLimit-st.scanned)
	}
	began := time.Now()
	examined := 0
	defer func() { w.rejected = max(0, examined-len(st.rows)) }()
	for _, rest := range st.spansAfter(after) {
		unseen := rest
		unseen.from.inclusive = false
		end, err := s.keysAt(ctx, st, unseen, size-examined-1)
		if err != nil {
			return err
		}
		spans := []span{rest}
		if end != nil {
			last, err := st.parseKeys(s.l, end)
			if err != nil {
				return err
			}
			spans = rest.until(last, true)
			// A disk reads ahead only forwards. That order reads the whole window, even if a step fills early.
			spans[0].sortInMemory = w.isSparse && st.where == everyRowOfTable
		}
		full, err := s.readSpans(ctx, st, spans)
		if err != nil {
			return err
		}
		w.isSparse = !full
		if end != nil && !full {
			examined = size
			w.end = end
			if s.filter.Argument == "" || time.Since(began) < slowWindow {
				w.size = min(4*w.size, maxWindow)
			}
			return nil
		}
		spans = []span{unseen}
		if full { // the window ends at its last candidate
			w.size /= 4 // finding the end of a long window would cost more than its step
			last, err := st.parseKeys(s.l, st.appendKeys(nil, st.rows[len(st.rows)-1]))
			if err != nil {
				return err
			}
			spans = unseen.until(last, !st.byOffset)
		}
		n, err := s.countSpans(ctx, st, spans)
		examined += n
		if err != nil || full {
			return err
		}
		size = max(size, examined+1) // rows may have arrived since keysAt
	}
	st.drained = true
	return nil
}

// leaveWindow moves a stream whose candidates are consumed to the end of its window.
func (s *jobSearch) leaveWindow(st *stream) {
	w := &st.window
	if w.end != nil {
		if len(st.After) == 0 || st.After[0] != w.end[0] {
			st.Skip = 0
		}
		st.After = w.end
	}
	st.scanned += w.rejected
	s.scanned += w.rejected
	*w = window{size: w.size, isSparse: w.isSparse}
}

// keysAt returns the sort keys of the row at a zero-based offset in a span, or nil if the span is shorter.
func (s *jobSearch) keysAt(ctx context.Context, st *stream, p span, offset int) (keys []string, err error) {
	l := s.l
	d := s.q.db.Dialect
	var row candidate
	var columns, fields []string
	var dest []any
	for _, k := range st.keys {
		column := "t." + l.Q(k.role)
		field := d.Out(schema.RoleKey, l.Column(k.role), column) // as text, like the keys of a candidate
		var into any = &row.at
		switch k.role {
		case schema.RoleID:
			field = l.Out(k.role, "t")
			into = &row.ID
		case schema.RolePriority:
			into = &row.priority
		}
		columns = append(columns, column)
		fields = append(fields, field)
		dest = append(dest, into)
	}
	where, order, args := st.clauses(l, p)
	args["skip"] = int64(offset)
	// The subquery saves converting the rows that it skips.
	text := d.First(fmt.Sprintf("SELECT %s FROM %s WHERE %s ORDER BY %s", strings.Join(columns, ", "), st.table, where, order), 1)
	text = fmt.Sprintf("SELECT %s FROM (%s OFFSET :skip) AS t", strings.Join(fields, ", "), text)
	err = s.query(ctx, text, args, func(rows driver.Rows) error {
		err := rows.Scan(dest...)
		keys = st.appendKeys(nil, &row)
		return err
	})
	return keys, err
}

// countSpans counts the rows in the spans, which are part of one window.
func (s *jobSearch) countSpans(ctx context.Context, st *stream, spans []span) (total int, err error) {
	for _, p := range spans {
		where, order, args := st.clauses(s.l, p)
		// The order makes the query use the index of the window.
		text := s.q.db.Dialect.First(fmt.Sprintf("SELECT 1 AS settle_n FROM %s WHERE %s ORDER BY %s", st.table, where, order), maxWindow)
		var n int
		if err := s.query(ctx, "SELECT COUNT(*) FROM ("+text+") AS c", args, func(rows driver.Rows) error { return rows.Scan(&n) }); err != nil {
			return 0, err
		}
		total += n
	}
	return total, nil
}
