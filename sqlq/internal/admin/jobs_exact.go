package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/keylookup"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file turns the exact filters into SQL that narrows a search, and finds the jobs of a key through
// indexes. Both only select candidates: [jobSearch.match] decides.

// maxKeyRows is the most rows of one key that are looked up and sorted. A key with more is searched in windows.
const maxKeyRows = 10_000

// maxSearchedBody is the size up to which SQL searches a body. Larger ones would make a window's query long.
const maxSearchedBody = 64 << 10

// exactPlan is how a search applies its exact filters.
type exactPlan struct {
	condition string      // that every match meets; may be empty
	args      schema.Args // of condition

	isListed bool  // ids has every candidate
	ids      []any // in no order

	missingIndex string // the statement that adds the index on the key, if it would list the candidates
}

// planExact sets s.exact.
func (s *jobSearch) planExact(ctx context.Context) error {
	s.exact = &exactPlan{args: make(schema.Args)}
	f := &s.filter
	byKey := s.mayEqual(schema.RoleKey, f.Key)
	byUnique := s.mayEqual(schema.RoleUnique, f.Key)
	var key string
	switch {
	case byKey != "" && byUnique != "":
		key = "(" + byKey + " OR " + byUnique + ")"
	case !s.l.Has(schema.RoleUnique):
		key = byKey
	case !s.l.Has(schema.RoleKey):
		key = byUnique
	}
	s.exact.condition = allOf(key, s.mayHaveFailed(), s.mayEqual(schema.RoleFinalState, string(f.Final)),
		s.mayHaveHeader(settle.HeaderType, f.Type), s.mayHaveHeader(sqlq.MessageIDHeader, f.ID),
		s.mayHaveHeader(headers.StoredSchedule, f.StoredSchedule), s.mayHaveArgument())
	if key == "" {
		return nil
	}
	return s.lookUpKey(ctx, byKey, byUnique)
}

// narrowing returns the condition that the candidates of a stream meet, or "".
func (s *jobSearch) narrowing(st *stream) string { return allOf(st.narrow, s.exact.condition) }

// missingIndex returns the value of [sqlq.JobPage].MissingIndex.
func (s *jobSearch) missingIndex() string {
	if !s.stopped || s.exact == nil {
		return ""
	}
	return s.exact.missingIndex
}

// bind adds a value to the parameters of the plan, and returns its name.
func (p *exactPlan) bind(value string) (param string) {
	name := fmt.Sprint("exact", len(p.args))
	p.args[name] = value
	return ":" + name
}

// mayEqual returns a condition for the rows whose column is read as value, or "" if there is none. A value
// that does not fit the column would make some databases fail.
func (s *jobSearch) mayEqual(r schema.Role, value string) string {
	if value == "" || !s.l.Has(r) || s.l.Misfit(r, value) != nil {
		return ""
	}
	return s.q.db.Dialect.MayEqual(s.l.Column(r), "t."+s.l.Q(r), s.exact.bind(value), value)
}

// mayHaveHeader is like mayEqual for a header.
func (s *jobSearch) mayHaveHeader(name, value string) string {
	const r = schema.RoleHeaders
	if value == "" || !s.l.Has(r) || !keylookup.NeedsNoEscape(value) {
		return ""
	}
	return s.q.db.Dialect.MayHaveHeader(s.l.Column(r), "t."+s.l.Q(r), name, s.exact.bind(value))
}

// mayHaveArgument is like mayEqual for the argument. It looks only for the value, so that the search also
// sees the bodies that have it at another path.
func (s *jobSearch) mayHaveArgument() string {
	const r = schema.RolePayload
	if !s.l.Has(r) {
		return ""
	}
	condition := s.argument.Condition(func(needle string, withoutDots bool) string {
		return s.q.db.Dialect.PayloadContains(s.l.Column(r), "t."+s.l.Q(r), s.exact.bind(needle), withoutDots)
	})
	if condition == "" {
		return ""
	}
	_, size := s.l.PayloadPrefix(0)
	return fmt.Sprintf("(%s > %d OR %s IS NOT FALSE)", size, maxSearchedBody, condition)
}

// lookUpKey lists the candidates for the key, if indexes serve both conditions. Either may be empty.
func (s *jobSearch) lookUpKey(ctx context.Context, byKey, byUnique string) error {
	grouped := *s.l
	grouped.Group = s.q.table.Group // a search of all queues omits it
	found, err := s.q.db.Dialect.KeyLookups(ctx, s.q.reader(), &grouped)
	switch {
	case err != nil:
		return fmt.Errorf("reading the table's indexes: %w", err)
	case byUnique != "" && found.ByUnique == "":
		return nil
	case byKey != "" && found.ByKey == "":
		s.exact.missingIndex = s.q.db.Dialect.CreateKeyLookup(s.l)
		return nil
	}
	if byKey != "" {
		if all, err := s.listRows(ctx, found.ByKey, byKey); err != nil || !all {
			return err
		}
	}
	if byUnique == "" {
		s.exact.isListed = true
		return nil
	}
	group := found.AnyGroup
	if s.l.Has(schema.RoleGroup) {
		group = s.inGroup()
	}
	s.exact.isListed, err = s.listRows(ctx, found.ByUnique, allOf(group, byUnique))
	return err
}

// listRows adds the rows that meet a condition and have the wanted state to s.exact.ids. It reports whether
// it has read all rows that meet the condition.
func (s *jobSearch) listRows(ctx context.Context, table, condition string) (all bool, err error) {
	text := fmt.Sprintf("SELECT %s, %s FROM %s WHERE %s", s.l.Out(schema.RoleID, "t"), s.statusFields(), table, condition)
	n := 0
	err = s.query(ctx, s.q.db.Dialect.First(text, maxKeyRows+1), s.exact.args, func(rows driver.Rows) error {
		var c candidate
		err := rows.Scan(&c.ID, &c.state, &c.Attempt)
		if c.ID != nil && s.hasState(s.status(sqlq.State(c.state), c.Attempt)) {
			s.exact.ids = append(s.exact.ids, c.ID)
		}
		n++
		return err
	})
	return n <= maxKeyRows, err
}

// amongListed returns the FROM, WHERE and ORDER BY clauses for the listed candidates in a span. Only the
// primary key can serve them.
func (s *jobSearch) amongListed(st *stream, p span) (string, schema.Args) {
	where, _, args := st.clauses(s.l, p)
	maps.Copy(args, s.exact.args)
	where = allOf(where, s.narrowing(st))
	var order []string
	for _, k := range st.keys[len(p.equal):] {
		column := "t." + s.l.Q(k.role)
		if k.role != schema.RoleID {
			column = fmt.Sprintf("COALESCE(%s, %[1]s)", column)
		}
		if k.descending {
			column += " DESC"
		}
		order = append(order, column)
	}
	args["listed"] = s.q.db.Dialect.List(s.exact.ids)
	among := strings.ReplaceAll(s.l.Among("t"), ":among", ":listed") // the stream may have its own list
	return fmt.Sprintf("FROM %s AS t WHERE %s AND %s ORDER BY %s", s.l.Ref(), among, unindexed(where), strings.Join(order, ", ")), args
}

// readListedTies reads a stream that is paged by offset, when its candidates are listed. Only the index
// knows the order of rows with equal keys, so it reads the next key that has a candidate from there.
func (s *jobSearch) readListedTies(ctx context.Context, st *stream, after []any) error {
	if st.listedKeys == nil {
		k := st.keys[0].role
		rest, args := s.amongListed(st, st.spanAfter(after, 0))
		text := "SELECT " + s.q.db.Dialect.Out(schema.RoleKey, s.l.Column(k), "t."+s.l.Q(k)) + " " + rest
		err := s.query(ctx, text, args, func(rows driver.Rows) error {
			var key string
			err := rows.Scan(&key)
			st.listedKeys = append(st.listedKeys, key)
			return err
		})
		st.listedKeys = slices.Compact(st.listedKeys)
		st.drained = len(st.listedKeys) == 0
		if err != nil || st.drained {
			return err
		}
	}
	if len(st.After) == 0 || st.After[0] != st.listedKeys[0] {
		st.After = []string{st.listedKeys[0]}
		st.Skip = 0
	}
	key, err := st.values(s.l)
	if err != nil {
		return err
	}
	only := bound{key[0], true}
	full, err := s.readSpans(ctx, st, []span{{from: only, to: only}})
	if !full {
		st.listedKeys = st.listedKeys[1:]
		st.drained = len(st.listedKeys) == 0
	}
	return err
}
