package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file pages through the jobs of one state. It reads index ranges in short steps, so no statement
// is long. SQL may narrow the candidates (jobs_window.go and jobs_exact.go), but
// the filter is always applied in Go.

const (
	firstPageRows = 6000 // rows scanned for an unfiltered first page
	firstStep     = 128  // rows in a stream's first read; each further read is four times as long
	maxStep       = 2048
	maxTextStep   = 512
	inlineText    = 8 << 10 // bytes of each body that a text search reads with its step
)

// Jobs returns a page of the jobs that match a query.
func (q *Queue) Jobs(ctx context.Context, query sqlq.JobQuery) (sqlq.JobPage, error) {
	switch {
	case query.Limit < 0 || query.Limit > listMost:
		return sqlq.JobPage{}, schema.ConfigError(q.name, "Limit", fmt.Sprintf("%d is not between 1 and %d", query.Limit, listMost), fmt.Sprintf("use a value in that range, or 0 for %d", listLimit))
	case query.Timeout < 0:
		return sqlq.JobPage{}, schema.ConfigError(q.name, "Timeout", fmt.Sprintf("%v is negative", query.Timeout), "use zero for the default")
	}
	s, err := q.newSearch(ctx, query.JobFilter, query.After)
	if err != nil {
		return sqlq.JobPage{}, err
	}
	page, err := s.page(ctx, query)
	return page, s.failed(fmt.Sprintf("listing %s jobs", query.State), err)
}

// SelectJobs returns the ids of all jobs that match a filter.
func (q *Queue) SelectJobs(ctx context.Context, f sqlq.JobFilter) ([]string, error) {
	if err := q.checkVerbatim(f); err != nil {
		return nil, err
	}
	ids, err := q.selectIDs(ctx, f)
	texts := idTexts(ids)
	if err = cmp.Or(err, q.checkOneMeaning(f.ID, texts)); err != nil {
		return nil, err
	}
	return texts, nil
}

// selectIDs returns the distinct ids of the jobs that match a filter.
func (q *Queue) selectIDs(ctx context.Context, f sqlq.JobFilter) (ids []any, err error) {
	s, err := q.newSearch(ctx, f, "")
	if err != nil {
		return nil, err
	}
	if f.AsOf == "" {
		if f.AsOf, err = s.asOf(ctx); err == nil {
			s.existed, _ = s.parseAsOf(f.AsOf)
		}
	}
	if err == nil {
		ids, err = s.byRowID(ctx)
	}
	for s.streams = range s.passes(f.State, s.levels) {
		if err == nil && !s.onlyRowID() {
			ids, err = s.collect(ctx, ids, math.MaxInt)
		}
	}
	if err != nil {
		return nil, s.failed(fmt.Sprintf("selecting %s jobs", f.State), err)
	}
	return s.l.ParseIDs(distinct(idTexts(ids))), nil // a job that is retried during the scan moves in the index
}

// distinct removes repeated ids in place, and keeps the order.
func distinct(ids []string) []string {
	seen := make(map[string]struct{}, len(ids))
	return slices.DeleteFunc(ids, func(id string) bool {
		_, repeated := seen[id]
		seen[id] = struct{}{}
		return repeated
	})
}

// jobSearch is one scan for the jobs that match a filter.
type jobSearch struct {
	*jobs
	filter   sqlq.JobFilter
	text     search.Text
	argument search.Argument
	hint     search.Hint
	existed  func(id any, created int64) bool // applies filter.AsOf
	streams  []*stream
	levels   []int64
	exact    *exactPlan    // nil until the first read
	sections *sectionIndex // if set, it has the groups and states that match

	// afterRead, if set, is called with the rows of each read.
	afterRead func(context.Context, []*candidate) error

	deadline time.Time // zero: none
	rowLimit int       // per stream; 0: none
	scanned  int
	stopped  bool // a limit has ended the scan of a stream
}

// checkState returns an error unless the table can list the state of f.
func (q *Queue) checkState(f sqlq.JobFilter) error {
	if err := q.checkStateName("State", f.State); err != nil {
		return err
	}
	if f.Failed && !sqlq.JobWaiting.Includes(f.State) {
		return schema.ConfigError(q.name, "Failed", fmt.Sprintf("it selects among waiting jobs, but the State is %q", f.State), "use the State JobWaiting")
	}
	if why := q.unknown(f.State, f.DeadLetter); why != "" {
		return fmt.Errorf("%s: cannot list %s jobs: %s: %w", q.name, f.State, why, errors.ErrUnsupported)
	}
	return nil
}

// checkStateName returns an error unless the value of a field is a state, or stands for several.
func (q *Queue) checkStateName(field string, s sqlq.JobState) error {
	if all := append(sqlq.JobStates(), sqlq.JobWaiting, sqlq.JobUnfinished); !slices.Contains(all, s) {
		return schema.ConfigError(q.name, field, fmt.Sprintf("%q is not a job state", s), fmt.Sprintf("use one of %v", all))
	}
	return nil
}

// newSearch returns a search without streams.
func (j *jobs) newSearch(f sqlq.JobFilter) (*jobSearch, error) {
	if err := j.checkFinal(f); err != nil {
		return nil, err
	}
	existed, ok := j.parseAsOf(f.AsOf)
	if !ok {
		return nil, schema.ConfigError(j.q.name, "AsOf", fmt.Sprintf("%q is not valid for this table", f.AsOf), "pass the AsOf value of a page")
	}
	if id := cmp.Or(f.ID, f.RowID, f.MessageID); f.ID+f.RowID+f.MessageID != id {
		return nil, schema.ConfigError(j.q.name, "ID", "more than one of ID, RowID and MessageID is set", "set only one")
	}
	s := &jobSearch{jobs: j, filter: f, existed: existed}
	s.filter.ID = cmp.Or(f.ID, f.RowID, f.MessageID) // the other two only restrict its meaning from here on
	return s, s.prepare()
}

func (q *Queue) newSearch(ctx context.Context, f sqlq.JobFilter, after string) (*jobSearch, error) {
	if err := q.checkState(f); err != nil {
		return nil, err
	}
	if f.State != sqlq.JobDead {
		f.DeadLetter = ""
	}
	j, err := q.jobs(ctx, f.DeadLetter)
	if err != nil {
		return nil, err
	}
	s, err := j.newSearch(f)
	if err != nil {
		return nil, err
	}
	s.streams, s.levels, err = j.resume(ctx, f, after)
	if errors.Is(err, errCursor) {
		return nil, schema.ConfigError(q.name, hook.SettingAfter, "it is not a position in this list", "pass the Next value of the previous page, with the same State")
	}
	return s, j.failed("reading the priorities", err)
}

// mayHaveState returns a condition that the jobs of a state meet, if they may be rare in their range.
func (j *jobs) mayHaveState(state sqlq.JobState) string {
	l := j.l
	var delayed string
	if j.keepsPositions() {
		delayed = fmt.Sprintf("%s = %d", stateCondition(l), sqlq.StateDelayed)
	}
	switch {
	case state == sqlq.JobRunning && l.Has(schema.RoleLockedUntil):
		return fmt.Sprintf("t.%s > %s", l.Q(schema.RoleLockedUntil), j.q.db.Dialect.Now(l.Column(schema.RoleLockedUntil)))
	case state == sqlq.JobRetrying && l.Has(schema.RoleAttempt):
		return allOf(delayed, fmt.Sprintf("t.%s > 1", l.Q(schema.RoleAttempt)))
	case state == sqlq.JobScheduled && l.Has(schema.RoleAttempt):
		return allOf(delayed, fmt.Sprintf("COALESCE(t.%s, 1) <= 1", l.Q(schema.RoleAttempt)))
	}
	return ""
}

// asOf returns the highest id of the table, or the database's time if ids do not increase.
func (j *jobs) asOf(ctx context.Context) (asOf string, err error) {
	l := j.l
	d := j.q.db.Dialect
	var text string
	switch id := "t." + l.Q(schema.RoleID); {
	case l.Column(schema.RoleID).Kind == schema.KindInteger:
		asOf = strconv.FormatInt(math.MinInt64, 10) // the table is empty
		text = d.First(fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s IS NOT NULL ORDER BY %[3]s DESC", l.Out(schema.RoleID, "t"), l.Ref(), id), 1)
	case l.Has(schema.RoleCreatedAt):
		c := l.Column(schema.RoleCreatedAt)
		text = "SELECT " + d.Out(schema.RoleCreatedAt, c, d.Now(c))
	default:
		return "", nil
	}
	err = j.query(ctx, text, nil, func(rows driver.Rows) error {
		var value any
		err := rows.Scan(&value)
		asOf = schema.IDText(value)
		return err
	})
	return asOf, err
}

// parseAsOf returns a function that reports whether a row existed at asOf.
func (j *jobs) parseAsOf(asOf string) (existed func(id any, created int64) bool, ok bool) {
	if asOf == "" {
		return func(any, int64) bool { return true }, true
	}
	if c := j.l.Column(schema.RoleID); c.Kind == schema.KindInteger {
		last, err := c.ParseID(asOf)
		return func(id any, _ int64) bool { return schema.CompareIDs(id, last) <= 0 }, err == nil
	}
	at, err := strconv.ParseInt(asOf, 10, 64)
	return func(_ any, created int64) bool { return created <= at }, err == nil && j.l.Has(schema.RoleCreatedAt)
}

func (s *jobSearch) page(ctx context.Context, query sqlq.JobQuery) (page sqlq.JobPage, err error) {
	f := &s.filter
	s.deadline = time.Now().Add(cmp.Or(query.Timeout, search.DefaultTimeout))
	if page.AsOf = f.AsOf; f.AsOf == "" {
		if page.AsOf, err = s.asOf(ctx); err != nil {
			return page, err
		}
	}
	var ids []any
	if query.After == "" {
		if ids, err = s.byRowID(ctx); err != nil {
			return page, err
		}
		if query.Timeout == 0 && (len(ids) > 0 || !s.isFiltered()) {
			s.rowLimit = firstPageRows / max(1, len(s.streams))
		}
	}
	if page.Jobs, err = s.collectJobs(ctx, ids, cmp.Or(query.Limit, listLimit), extentOf(query)); err != nil {
		return page, err
	}
	next := cursor{State: f.State, Levels: s.levels}
	for _, st := range s.streams {
		next.Positions = append(next.Positions, st.position)
	}
	if slices.ContainsFunc(next.Positions, func(p position) bool { return !p.Done }) {
		page.Next = next.String()
	}
	page.Stopped = s.stopped
	page.Scanned = s.scanned
	page.MissingIndex = s.missingIndex()
	if len(page.Jobs) == 0 {
		page.SimilarPaths = s.hint.Paths()
	}
	return page, nil
}

// byRowID returns the job whose row id is filter.ID, if it matches. The scan skips that row.
func (s *jobSearch) byRowID(ctx context.Context) ([]any, error) {
	if s.filter.ID == "" || s.filter.MessageID != "" && !s.storesIDAsRowID() {
		return nil, nil
	}
	if s.onlyRowID() {
		for _, st := range s.streams {
			st.Done = true
		}
	}
	ids := s.l.ParseIDs([]string{s.filter.ID})
	found, err := s.byIDs(ctx, ids, extent{})
	if err != nil || len(found) == 0 {
		return nil, err
	}
	job := &found[0]
	f := &s.filter
	if !s.hasState(job.Status) || job.ID != f.ID && !strings.EqualFold(job.ID, f.ID) || !s.existed(ids[0], job.Published.UnixMicro()) || !s.selects(job) {
		return nil, nil
	}
	return ids, nil
}

// onlyRowID reports whether the filter has an ID that no scan can find.
func (s *jobSearch) onlyRowID() bool {
	return s.filter.RowID != "" || s.filter.ID != "" && s.hasOnlyRowIDs()
}

// hasOnlyRowIDs reports whether the table has no Message.ID other than the row id.
func (s *jobSearch) hasOnlyRowIDs() bool { return !s.l.Has(schema.RoleHeaders) || s.storesIDAsRowID() }

// storesIDAsRowID reports whether Message.ID becomes the row id.
func (s *jobSearch) storesIDAsRowID() bool {
	c := s.l.Column(schema.RoleID)
	return s.q.db.Dialect.TakesID(c) && !c.ReadOnly
}

// collect merges the streams and appends matching ids until there are n.
func (s *jobSearch) collect(ctx context.Context, ids []any, n int) ([]any, error) {
	for len(ids) < n {
		var best *stream
		for _, st := range s.streams {
			if st.later && best != nil {
				break
			}
			found, err := s.advance(ctx, st, true)
			if err != nil {
				return nil, err
			}
			if found && (best == nil || s.before(st.rows[0], best.rows[0])) {
				best = st
			}
			if found && s.filter.State == sqlq.JobReady { // the streams are in claim order
				break
			}
		}
		if best == nil {
			return ids, nil
		}
		ids = append(ids, best.rows[0].ID)
		s.consume(best)
	}
	for _, st := range s.streams { // avoids an empty last page
		if _, err := s.advance(ctx, st, false); err != nil {
			return nil, err
		}
	}
	return ids, nil
}

// before reports whether a is listed before b, which belongs to another priority.
func (s *jobSearch) before(a, b *candidate) bool {
	order := cmp.Or(cmp.Compare(a.Due, b.Due), schema.CompareIDs(a.ID, b.ID))
	return order != 0 && (order < 0) != s.dead
}

// advance skips the rows of a stream that do not match, and reports whether its first row now does.
// Unless mayRead is true, it uses only the rows that were already read.
func (s *jobSearch) advance(ctx context.Context, st *stream, mayRead bool) (found bool, err error) {
	for !st.Done {
		if len(st.rows) == 0 {
			s.leaveWindow(st)
			if st.Done = st.drained; st.Done || !mayRead || s.exhausted(st) {
				return false, nil
			}
			err := s.read(ctx, st)
			if err == nil && s.afterRead != nil {
				err = s.afterRead(ctx, st.rows)
			}
			if err != nil {
				return false, err
			}
			continue
		}
		c := st.rows[0]
		c.matches = c.matches || s.match(c)
		if !c.matches && len(c.Payload) < c.size { // the text may be in the rest of the body
			if !mayRead || s.exhausted(st) {
				return false, nil
			}
			whole, err := s.byIDs(ctx, []any{c.ID}, extent{})
			if err != nil {
				return false, err
			}
			c.size = 0
			if len(whole) > 0 {
				c.Payload = whole[0].Message.Body
				c.matches = s.match(c)
				c.Payload = nil
			}
		}
		if c.matches {
			return true, nil
		}
		s.consume(st)
	}
	return false, nil
}

// exhausted reports whether a limit forbids another read. Every call consumes at least one row, so
// that a caller who continues reaches the end.
func (s *jobSearch) exhausted(st *stream) bool {
	over := s.rowLimit > 0 && st.scanned >= s.rowLimit || s.scanned > 0 && !s.deadline.IsZero() && time.Now().After(s.deadline)
	s.stopped = s.stopped || over
	return over
}

// consume moves a stream's position past its first row.
func (s *jobSearch) consume(st *stream) {
	c := st.rows[0]
	if st.byOffset {
		if len(st.After) == 0 || st.After[0] != c.at.String {
			st.Skip = 0
		}
		st.Skip++
	}
	st.rows = st.rows[1:]
	st.After = st.appendKeys(st.After[:0], c)
	st.scanned++
	s.scanned++
}

// read reads the next step of a stream.
func (s *jobSearch) read(ctx context.Context, st *stream) error {
	after, err := st.values(s.l)
	if err != nil {
		return err
	}
	st.step = min(max(firstStep, 4*st.step), maxStep)
	if s.readsBody() {
		st.step = min(st.step, maxTextStep)
	}
	if s.exact == nil {
		if err := s.planExact(ctx); err != nil {
			return err
		}
	}
	narrowed := s.narrowing(st) != ""
	if st.byOffset && narrowed != st.Narrowed { // Skip counts other rows
		st.Skip = 0
		st.Narrowed = narrowed
	}
	switch listed := s.exact.isListed; {
	case listed && len(s.exact.ids) == 0:
		st.drained = true
		return nil
	case listed && st.byOffset:
		return s.readListedTies(ctx, st, after)
	case narrowed && !listed:
		return s.readWindow(ctx, st, after)
	}
	full, err := s.readSpans(ctx, st, st.spansAfter(after))
	st.drained = !full
	return err
}

// candidatesIn returns the FROM, WHERE and ORDER BY clauses for the candidates in a span.
func (s *jobSearch) candidatesIn(st *stream, p span) (string, schema.Args) {
	if s.exact.isListed && !st.byOffset {
		return s.amongListed(st, p)
	}
	where, order, args := st.clauses(s.l, p)
	maps.Copy(args, s.exact.args)
	return fmt.Sprintf("FROM %s WHERE %s ORDER BY %s", st.table, allOf(where, unindexed(s.narrowing(st))), order), args
}

// readSpans appends the candidates in the spans to st.rows. It reports whether it stopped because one
// query returned a whole step.
func (s *jobSearch) readSpans(ctx context.Context, st *stream, spans []span) (full bool, err error) {
	var row candidate
	fields, dest := s.columns(st, &row)
	for _, p := range spans {
		rest, args := s.candidatesIn(st, p)
		text := s.q.db.Dialect.First("SELECT "+fields+" "+rest, st.step)
		if st.byOffset {
			text += " OFFSET :skip"
			args["skip"] = st.Skip
		}
		before := len(st.rows)
		err := s.query(ctx, text, args, func(rows driver.Rows) error {
			row = candidate{}
			err := rows.Scan(dest...)
			c := row
			st.rows = append(st.rows, &c)
			return err
		})
		if err != nil || len(st.rows)-before == st.step {
			return true, err
		}
	}
	return false, nil
}
