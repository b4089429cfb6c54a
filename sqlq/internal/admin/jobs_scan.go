package admin

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file maps a job state to ranges of the table's indexes, and keeps the position in each. No
// index separates running from ready jobs, or retries from scheduled jobs, so those share a range.

// stream is one contiguous range of an index.
type stream struct {
	table string    // the FROM clause, with the alias t
	where string    // the conditions that are equal for all rows
	level int64     // the value of :level
	keys  []sortKey // the order of the rows; the ID comes last, unless byOffset is true
	// byOffset reports that rows with equal keys are in the order of the index, and are skipped by
	// their number.
	byOffset bool
	// narrow is an optional condition that a row t must also meet. No index needs to serve it, because
	// it is applied to one window of the range at a time. Its parameters are in args.
	narrow string
	// later reports that the stream is read only after those before it have ended, instead of being
	// merged with them.
	later bool

	// These fields are set only for a stream over several groups, which is not one range.
	args         schema.Args // of where and narrow
	group        string      // the expression for a row's group
	sortInMemory bool        // the rows are too rare to find by walking the primary key

	position
	rows    []*candidate // read, but not yet consumed
	drained bool         // the range has no rows after those in rows
	step    int          // the number of rows in the next read
	window  window       // the latest window, if the stream is narrowed
	scanned int

	listedKeys []string // see [jobSearch.readListedTies]
}

// sortKey is one column of a stream's order.
type sortKey struct {
	role       schema.Role
	descending bool
	from, to   string // conditions that bound the start and the end of the range; may be empty
}

// position is how far a stream has been consumed.
type position struct {
	After []string `json:"a,omitempty"` // the sort keys of the last row; nil at the start
	Skip  int      `json:"o,omitempty"` // with byOffset, the consumed rows that have these keys
	Done  bool     `json:"d,omitempty"`
	// Narrowed reports that Skip counts only the rows that SQL selected as candidates.
	Narrowed bool `json:"n,omitempty"`
}

// cursor is the content of [sqlq.JobPage].Next.
type cursor struct {
	State     sqlq.JobState `json:"s"`
	Levels    []int64       `json:"l,omitempty"`
	Positions []position    `json:"p"`
}

var errCursor = errors.New("invalid cursor")

func (c *cursor) String() string {
	text, _ := json.Marshal(c) // it holds only strings and numbers
	return base64.RawURLEncoding.EncodeToString(text)
}

// resume returns the streams of a filter and their priorities, positioned at the cursor after.
func (j *jobs) resume(ctx context.Context, f sqlq.JobFilter, after string) (streams []*stream, levels []int64, err error) {
	if after == "" {
		if f.State != sqlq.JobCompleted {
			levels, err = j.levels(ctx)
		}
		return j.listed(f, levels), levels, err
	}
	var c cursor
	text, err := base64.RawURLEncoding.DecodeString(after)
	if err != nil || json.Unmarshal(text, &c) != nil || c.State != f.State || len(c.Levels) > schema.MaxLevels {
		return nil, nil, errCursor
	}
	if streams = j.listed(f, c.Levels); len(streams) != len(c.Positions) {
		return nil, nil, errCursor
	}
	for i, s := range streams {
		s.position = c.Positions[i]
		if _, err := s.values(j.l); err != nil {
			return nil, nil, errCursor
		}
	}
	return streams, c.Levels, nil
}

// listed returns the ranges that a list reads.
func (j *jobs) listed(f sqlq.JobFilter, levels []int64) []*stream {
	if f.State == sqlq.JobWaiting && f.Failed && j.l.Has(schema.RoleRetryAfter) { // a backlog must not hide the retries
		due := j.streams(sqlq.JobReady, levels)
		for _, st := range due {
			st.later = true
		}
		return append(j.streams(sqlq.JobRetrying, levels), due...)
	}
	all := j.streams(f.State, levels)
	if (f.State == sqlq.JobScheduled || f.State == sqlq.JobRetrying) && j.keepsPositions() {
		all = append(all, j.streams(sqlq.JobReady, levels)...)
	}
	for _, st := range all {
		st.narrow = j.mayHaveState(f.State)
	}
	return all
}

// passes yields the ranges that a selection reads, one pass at a time.
//
// The due time of a waiting job may change during a pass. A retry moves the job ahead of the scan. A job
// that is made due may move behind it, so a second pass reads the jobs that became due during the first.
func (j *jobs) passes(state sqlq.JobState, levels []int64) iter.Seq[[]*stream] {
	return func(yield func([]*stream) bool) {
		began := time.Now()
		if !yield(j.listed(sqlq.JobFilter{State: state}, levels)) || !state.Includes(sqlq.JobWaiting) {
			return
		}
		const margin = 3 * time.Second // for the precision of the column
		ago := strconv.FormatInt(-(time.Since(began) + margin).Round(time.Second).Microseconds(), 10)
		var recent []*stream
		for _, st := range j.streams(sqlq.JobReady, levels) {
			if i := slices.IndexFunc(st.keys, func(k sortKey) bool { return k.role == schema.RoleRetryAfter }); i >= 0 {
				st.keys[i].from = "t." + j.l.Q(schema.RoleRetryAfter) + " >= " + j.q.db.Dialect.Later(j.l.Column(schema.RoleRetryAfter), "("+ago+")")
				recent = append(recent, st)
			}
		}
		yield(recent)
	}
}

// levels returns the highest priorities that the queue's rows have, highest first.
func (j *jobs) levels(ctx context.Context) (all []int64, err error) {
	l := j.l
	if !l.Has(schema.RolePriority) {
		return nil, nil
	}
	priority := "t." + l.Q(schema.RolePriority)
	var level int64
	found := true
	for below := "IS NOT NULL"; found && err == nil && len(all) < schema.MaxLevels; below = "< " + l.In(schema.RolePriority, ":level") {
		found = false
		text := fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %s %s ORDER BY %[4]s DESC", l.Out(schema.RolePriority, "t"), j.q.db.Dialect.Walked(l), l.Mine("t"), priority, below)
		err = j.query(ctx, j.q.db.Dialect.First(text, 1), schema.Args{"level": level}, func(rows driver.Rows) error {
			err := rows.Scan(&level)
			all = append(all, level)
			found = true
			return err
		})
	}
	return all, err
}

// streams returns the ranges that contain the jobs of a state, in claim order. Each of the levels has
// its own range. If there may be lower priorities, they share one.
func (j *jobs) streams(state sqlq.JobState, levels []int64) (all []*stream) {
	l := j.l
	d := j.q.db.Dialect
	if state == sqlq.JobCompleted {
		processed := sortKey{role: schema.RoleProcessedAt, descending: true, to: "t." + l.Q(schema.RoleProcessedAt) + " IS NOT NULL"}
		where := j.inGroup() + " AND t." + l.Q(schema.RoleID) + " IS NOT NULL"
		s := &stream{table: d.WalkedCompleted(l), where: where, keys: []sortKey{processed, {role: schema.RoleID, descending: true}}}
		if heap, ok := d.(schema.HeapDialect); ok && heap.IndexesOmitID() {
			s.keys = s.keys[:1]
			s.byOffset = true
		}
		return []*stream{s}
	}
	newest := state == sqlq.JobDead
	delayed := state == sqlq.JobScheduled || state == sqlq.JobRetrying
	add := func(where string, level int64, first ...sortKey) {
		with := func(and string, keys ...sortKey) {
			keys = slices.Concat(first, keys, []sortKey{{role: schema.RoleID, descending: newest}})
			all = append(all, &stream{table: d.Walked(l), where: l.Mine("t") + where + and, level: level, keys: keys})
		}
		if !l.Has(schema.RoleRetryAfter) {
			with("")
			return
		}
		due := "t." + l.Q(schema.RoleRetryAfter)
		now := d.Now(l.Column(schema.RoleRetryAfter))
		if !delayed && !l.Column(schema.RoleRetryAfter).NotNull {
			with(" AND " + due + " IS NULL")
		}
		switch {
		case newest:
			with("", sortKey{role: schema.RoleRetryAfter, descending: true, to: due + " IS NOT NULL"})
		case delayed:
			with("", sortKey{role: schema.RoleRetryAfter, from: due + " > " + now})
		case state.Includes(sqlq.JobWaiting):
			with("", sortKey{role: schema.RoleRetryAfter, from: due + " IS NOT NULL"})
		default:
			with("", sortKey{role: schema.RoleRetryAfter, to: due + " <= " + now})
		}
	}
	if !l.Has(schema.RolePriority) {
		add("", 0)
		return all
	}
	priority := "t." + l.Q(schema.RolePriority)
	param := l.In(schema.RolePriority, ":level")
	for _, level := range levels {
		add(" AND "+priority+" = "+param, level)
	}
	if len(levels) == schema.MaxLevels {
		lower := sortKey{role: schema.RolePriority, descending: true, from: priority + " < " + param}
		if newest { // the index is read backwards
			lower = sortKey{role: schema.RolePriority, to: lower.from}
		}
		add("", levels[len(levels)-1], lower)
	}
	if !l.Column(schema.RolePriority).NotNull {
		add(" AND "+priority+" IS NULL", 0)
	}
	return all
}

// span is a part of a stream that is a plain index range on every database, even if a million rows
// have the same due time. The zero value is the whole stream.
type span struct {
	equal        []any // the values of the leading keys
	from, to     bound // of the next key
	sortInMemory bool  // the database may read the rows in any order
}

// bound is one end of a span. Without a value, the stream's own bound applies.
type bound struct {
	value     any
	inclusive bool
}

// spanAfter returns the rows that equal after in the keys before depth, and follow it in the key at
// depth. If after is nil, it returns the whole stream.
func (s *stream) spanAfter(after []any, depth int) span {
	if after == nil {
		return span{}
	}
	return span{equal: after[:depth], from: bound{after[depth], s.byOffset}}
}

// spansAfter returns the rows that follow the position after, in order.
func (s *stream) spansAfter(after []any) (all []span) {
	for depth := max(0, len(after)-1); depth >= 0; depth-- {
		all = append(all, s.spanAfter(after, depth))
	}
	return all
}

// until returns the rows of p that precede the row with the keys end, in order. That row must be in p.
func (p span) until(end []any, inclusive bool) (all []span) {
	for depth := len(p.equal); depth < len(end); depth++ {
		p.to = bound{end[depth], inclusive && depth == len(end)-1}
		all = append(all, p)
		p = span{equal: end[:depth+1]}
	}
	return all
}

// selection returns a query for fields of the rows of [stream.spanAfter].
func (s *stream) selection(l *schema.Layout, fields string, depth int, after []any, sorted bool) (string, schema.Args) {
	where, order, args := s.clauses(l, s.spanAfter(after, depth))
	text := fmt.Sprintf("SELECT %s FROM %s WHERE %s", fields, s.table, where)
	if sorted {
		text += " ORDER BY " + order
	}
	return text, args
}

// clauses returns the condition that a row t is in a span, the order of those rows, and the parameters.
func (s *stream) clauses(l *schema.Layout, p span) (where, order string, args schema.Args) {
	conditions := []string{s.where}
	args = schema.Args{"level": s.level}
	maps.Copy(args, s.args)
	var columns []string
	for i, k := range s.keys {
		column := "t." + l.Q(k.role)
		compare := func(operator, name string, b bound) string {
			if b.inclusive {
				operator += "="
			}
			args[name] = b.value
			return column + " " + operator + " " + l.In(k.role, ":"+name)
		}
		name := "key" + strconv.Itoa(i)
		if i < len(p.equal) {
			conditions = append(conditions, compare("=", name, bound{value: p.equal[i]}))
			continue
		}
		follows := ">"
		precedes := "<"
		way := ""
		if k.descending {
			follows, precedes = precedes, follows
			way = " DESC"
		}
		if i == len(p.equal) && p.from.value != nil {
			k.from = compare(follows, name, p.from)
		}
		if i == len(p.equal) && p.to.value != nil {
			k.to = compare(precedes, "key_end", p.to)
		}
		conditions = append(conditions, k.from, k.to)
		if (s.sortInMemory || p.sortInMemory) && l.Column(k.role).Kind == schema.KindInteger {
			column += " + 0" // no index has this order
		}
		columns = append(columns, column+way)
	}
	return allOf(conditions...), strings.Join(columns, ", "), args
}

// allOf joins the conditions that are not empty with AND.
func allOf(conditions ...string) string {
	return strings.Join(slices.DeleteFunc(slices.Clone(conditions), func(c string) bool { return c == "" }), " AND ")
}

// appendKeys appends the sort keys of a row, in the form of position.After.
func (s *stream) appendKeys(keys []string, c *candidate) []string {
	for _, k := range s.keys {
		switch k.role {
		case schema.RoleID:
			keys = append(keys, schema.IDText(c.ID))
		case schema.RolePriority:
			keys = append(keys, c.priority.String)
		default:
			keys = append(keys, c.at.String)
		}
	}
	return keys
}

// values converts the stream's position to parameters. It returns nil at the start.
func (s *stream) values(l *schema.Layout) ([]any, error) {
	if s.After == nil {
		return nil, nil
	}
	if len(s.After) != len(s.keys) || s.Skip < 0 {
		return nil, errCursor
	}
	return s.parseKeys(l, s.After)
}

// parseKeys converts the sort keys of a row to parameters.
func (s *stream) parseKeys(l *schema.Layout, keys []string) (all []any, err error) {
	for i, text := range keys {
		var value any = text
		switch role := s.keys[i].role; {
		case role == schema.RoleID:
			value, err = schema.ParseID(l, text)
		case l.Column(role).Kind == schema.KindInteger:
			value, err = strconv.ParseInt(text, 10, 64)
		}
		if err != nil || schema.InvalidText(text) != "" {
			return nil, cmp.Or(err, errCursor)
		}
		all = append(all, value)
	}
	return all, nil
}
