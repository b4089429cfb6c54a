package consume

import (
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// settler applies verdicts to rows. It settles in batches, and one by one if batches are
// unsupported or a row fails.
type settler struct {
	*core
	accepted     atomic.Int64 // successful settlements and renewals
	hadRejection atomic.Bool  // a settlement was rejected, so row locks now use a savepoint
	verifies     atomic.Bool  // the table may suppress a settlement, see applyVerified
	acksRejected atomic.Bool  // the database rejects every ack
	unacked      unacked      // evidence for that from failed acks
}

// settleTogether settles rows in one transaction. If a row is rejected, the others are settled
// without it.
func (s *settler) settleTogether(ctx context.Context, jobs []job) {
	if len(jobs) == 0 {
		return
	}
	todo := refs(jobs)
	if !slices.ContainsFunc(todo, waits) {
		s.settleGroup(ctx, todo)
		return
	}
	late := slices.DeleteFunc(slices.Clone(todo), func(j *job) bool { return !waits(j) })
	if todo = slices.DeleteFunc(todo, waits); len(todo) > 0 {
		s.settleGroup(ctx, todo)
	}
	s.settleEach(ctx, late)
}

// waits reports whether a row's last settlement waited for a lock. Such rows are settled last.
func waits(j *job) bool { return j.row.waits }

func (s *settler) settleGroup(ctx context.Context, todo []*job) {
	err := s.withLockTimeout(ctx, s.lockTimeout(), func(ctx context.Context) error { return s.settleOnce(ctx, todo) })
	switch {
	case err == nil:
		s.conclude(ctx, todo)
	case s.waited(err) && s.stmts.LockFree != nil:
		for _, j := range todo {
			j.row.unsure = j.row.unsure || driver.IsUnsure(err)
		}
		s.settleUnlocked(ctx, todo)
	default:
		s.rejectsAllAcks(ctx, err) // check early, because claims continue meanwhile
		s.settleBisecting(todo, err, s.alone(ctx))
	}
}

func refs(jobs []job) []*job {
	all := make([]*job, len(jobs))
	for i := range jobs {
		all[i] = &jobs[i]
	}
	return all
}

// alone settles rows in a separate transaction.
func (s *settler) alone(ctx context.Context) settleFunc {
	ctx = context.WithValue(ctx, bisectingKey{}, true)
	return func(todo []*job) error {
		err := s.withLockTimeout(ctx, s.lockTimeout(), func(ctx context.Context) error { return s.settleOnce(ctx, todo) })
		if len(todo) == 1 {
			todo[0].row.waits = s.waited(err)
		}
		if err == nil {
			s.conclude(ctx, todo)
		}
		return err
	}
}

// settleOnce settles rows in one transaction.
func (s *settler) settleOnce(ctx context.Context, todo []*job) error {
	if s.inLists(todo) {
		return s.run.batch(ctx, func() []driver.Step { return s.steps(todo) })
	}
	return s.run.run(ctx, func(ex driver.Execer) error { return s.applyAll(ctx, ex, todo) })
}

func (s *settler) fail(todo []*job, err error) {
	for _, j := range todo {
		j.row.unsure = j.row.unsure || driver.IsUnsure(err)
		j.s.Err = s.wrapError(j, err)
	}
}

// wrapError adds the settlement's identity to an error.
func (s *core) wrapError(j *job, err error) error {
	return fmt.Errorf("%s: %s of row %s: %w", s.source, j.s.Verdict, schema.IDText(j.row.id), err)
}

// event returns the event that applies the verdict of j.
func (s *core) event(j *job) schema.Event {
	e := schema.EventOf(j.s.Verdict, s.reg.DeadLetter != "")
	if e == schema.EventRelease && j.row.fit != fitAll {
		return schema.EventFree
	}
	if v := &j.s.Verdict; j.row.ordered && v.Delay > 0 && (v.KeepPosition || s.layout.StrictOrder) {
		switch e {
		case schema.EventRetryAfter:
			return schema.EventRetryInPlace
		case schema.EventSnooze:
			return schema.EventSnoozeInPlace
		}
	}
	return e
}

// inLists reports whether the batch statements cover all of todo.
func (s *settler) inLists(todo []*job) bool {
	for _, j := range todo {
		if !s.listed(j) {
			return false
		}
	}
	return true
}

// listed reports whether a batch statement covers j, or j needs no statement.
func (s *core) listed(j *job) bool {
	e := s.event(j)
	return j.s.Verdict.Event == nil && (s.statementsFor(e).Many[e] != nil || len(s.statementsFor(e).Events[e]) == 0)
}

// applyAll applies the verdicts, in batches where possible and individually otherwise.
func (s *settler) applyAll(ctx context.Context, ex driver.Execer, todo []*job) error {
	listed := make([]*job, 0, len(todo))
	for _, j := range todo {
		if s.listed(j) {
			listed = append(listed, j)
		} else if err := s.apply(ctx, ex, j); err != nil {
			return err
		}
	}
	if len(listed) == 0 {
		return nil
	}
	return ex.Batch(ctx, s.steps(listed))
}

// apply applies a verdict to its row and records whether the delivery still owned the row.
func (s *settler) apply(ctx context.Context, ex driver.Execer, j *job) (err error) {
	if j.s.Verdict.Event != nil {
		return s.applyCustomEvent(ctx, ex, j)
	}
	r, e := j.row, s.event(j)
	vs := s.valuesOf(r)
	vs.Delay, vs.Cause = schema.Micros(j.s.Verdict.Delay), s.causeOf(r, s.markedCause(j))
	j.touched, err = s.exec(ctx, ex, e, r, &vs)
	if errors.Is(err, ErrSuppressed) {
		return s.suppressedError(j)
	}
	return err
}

// exec runs an event's statements for a row. The first is fenced. It fails if a dead letter was
// copied but not deleted.
func (s *core) exec(ctx context.Context, ex driver.Execer, e schema.Event, r *row, vs *schema.Values) (bool, error) {
tokens:
	for vs.Token = range r.tokens {
		for i, st := range s.statementsFor(e).Events[e] {
			n, err := st.Exec(s.statementContext(ctx), ex, vs)
			if err != nil {
				return false, err
			}
			switch {
			case n > 0:
			case i == 0:
				continue tokens
			case e == schema.EventDeadLetter && len(s.layout.Statements.DeadLetter) == 0:
				return false, ErrSuppressed
			}
		}
		return true, nil
	}
	return false, nil
}

// rowGone reports whether a row has changed since its claim. Either an unconfirmed commit took
// effect, or another consumer settled the row.
func (s *core) rowGone(ctx context.Context, r *row) (bool, error) {
	vs := s.valuesOf(r)
	var n int
	_, err := driver.QueryOne(s.statementContext(ctx), s.queue.DB.DB, s.stmts.Present.SQL, s.stmts.Present.Args(&vs), &n)
	if err == nil && n == 0 {
		err = s.hiddenRowsError(ctx)
	}
	return err == nil && n == 0, err
}

// releaseClaimed releases rows that were claimed but cannot be delivered, and refunds their
// attempts.
func (s *settler) releaseClaimed(ctx context.Context, rows []*row) error {
	ctx = driver.WithTimeLimit(ctx, callTimeout) // replace the claim's shorter limit
	todo := make([]*job, len(rows))
	for i, r := range rows {
		one := settle.Settlement{Delivery: &r.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}}
		todo[i] = &job{s: &one, row: r}
	}
	return s.settleOnce(ctx, todo)
}

// freeAll releases rows without refunding their attempts. One rejected row does not affect the
// others.
func (s *settler) freeAll(ctx context.Context, rows []*row) error {
	by := func(from, to int) error {
		return s.run.run(ctx, func(ex driver.Execer) error { return s.free(ctx, ex, rows[from:to]) })
	}
	err := by(0, len(rows))
	if err == nil {
		return nil
	}
	return errors.Join(s.queue.DB.bisect(len(rows), err, by)...)
}

// free releases rows on ex without refunding their attempts.
func (s *settler) free(ctx context.Context, ex driver.Execer, rows []*row) error {
	for _, r := range rows {
		vs := s.valuesOf(r)
		if _, err := s.exec(ctx, ex, schema.EventFree, r, &vs); err != nil {
			return err
		}
	}
	return nil
}

// entries holds the rows of one event as parallel lists for a batch statement.
type entries struct {
	jobs                    []*job // per entry; a job has one entry for each possible token
	ids, tokens, nextTokens []any
	attempts, delays        []any
	causes                  []any
}

// newEntries preallocates entries for n rows.
func newEntries(n int) *entries {
	e := &entries{jobs: make([]*job, 0, n)}
	lists := [...]*[]any{&e.ids, &e.tokens, &e.attempts, &e.delays, &e.causes}
	room := make([]any, n*len(lists))
	for i, list := range lists {
		*list = room[i*n : i*n : (i+1)*n]
	}
	return e
}

func (e *entries) add(j *job, r *row, token any) {
	e.jobs = append(e.jobs, j)
	e.ids = append(e.ids, r.id)
	e.attempts = append(e.attempts, r.attempt)
	e.tokens = append(e.tokens, token)
}

// addRow adds one entry for each token that the row may have.
func (e *entries) addRow(j *job, r *row) {
	for token := range r.tokens {
		e.add(j, r, token)
	}
}

func (e *entries) len() int { return len(e.ids) }

// packed returns all values of each entry together, for dialects that take one list.
func (e *entries) packed() [][]any {
	all := make([][]any, e.len())
	for i := range all {
		all[i] = make([]any, 6)
		for at, list := range [...][]any{e.ids, e.attempts, e.tokens, e.delays, e.causes, e.nextTokens} {
			if len(list) > 0 {
				all[i][at] = list[i]
			}
		}
	}
	return all
}

// step returns the batch statement for all entries. It calls touched with the index of each entry
// that its delivery still owned.
func (s *settler) step(st *schema.Statement, e *entries, touched func(int)) driver.Step {
	server := s.queue.DB.Dialect.(schema.Server)
	vs := s.values()
	vs.Lists = &schema.RowLists{}
	for _, l := range []struct {
		of    *any
		param schema.Param
		from  []any
	}{
		{&vs.Lists.IDs, schema.ParamIDs, e.ids},
		{&vs.Lists.Attempts, schema.ParamAttempts, e.attempts},
		{&vs.Lists.Tokens, schema.ParamTokens, e.tokens},
		{&vs.Lists.NextTokens, schema.ParamNextTokens, e.nextTokens},
		{&vs.Lists.Delays, schema.ParamDelays, e.delays},
		{&vs.Lists.Causes, schema.ParamCauses, e.causes},
	} {
		if st.Names(l.param) {
			*l.of = server.List(l.from)
		}
	}
	if st.Names(schema.ParamRows) {
		vs.Lists.Rows = server.Pack(e.packed())
	}
	return driver.Step{SQL: st.SQL, Args: st.Args(&vs), ByID: true, Rows: func(rows driver.Rows) error {
		for rows.Next() {
			var n int
			if err := rows.Scan(&n); err != nil {
				return err
			}
			if n < 0 || n >= e.len() {
				return errors.New("statement returned an out-of-range row number")
			}
			touched(n)
		}
		return nil
	}}
}

// singly returns the statement that settles one job's row.
func (s *settler) singly(st *schema.Statement, j *job) driver.Step {
	vs := s.valuesOf(j.row)
	vs.Delay, vs.Cause = schema.Micros(j.s.Verdict.Delay), s.causeOf(j.row, j.s.Verdict.Cause)
	return driver.Step{SQL: st.SQL, Args: st.Args(&vs), ByID: true, Touched: func(n int64) { j.touched = n > 0 }}
}

// steps returns one statement per event in todo. An event with one row uses the single-row
// statement, whose plan the database can cache. The statements set touched.
func (s *settler) steps(todo []*job) []driver.Step {
	var byEvent [schema.EventCount]*entries
	for _, j := range todo {
		e := s.event(j)
		j.touched = s.statementsFor(e).Many[e] == nil // an event without a statement needs no write
		if j.touched {
			continue
		}
		in := byEvent[e]
		if in == nil {
			in = newEntries(len(todo))
			byEvent[e] = in
		}
		in.addRow(j, j.row)
		for len(in.delays) < in.len() {
			in.delays = append(in.delays, schema.Micros(j.s.Verdict.Delay))
			in.causes = append(in.causes, s.causeOf(j.row, j.s.Verdict.Cause))
		}
	}
	var all []driver.Step
	for e, in := range byEvent {
		switch {
		case in == nil:
		case in.len() == 1 && len(s.statementsFor(schema.Event(e)).Events[e]) == 1:
			all = append(all, s.singly(s.statementsFor(schema.Event(e)).Events[e][0], in.jobs[0]))
		default:
			all = append(all, s.step(s.statementsFor(schema.Event(e)).Many[e], in, func(n int) { in.jobs[n].touched = true }))
		}
	}
	return all
}

var (
	errNothing = errors.New("the event's first statement changed no row")
	errStays   = errors.New("the event leaves the message in its queue, so it would be redelivered; delete the row, change its group or set ProcessedAt")
)

// applyCustomEvent applies a custom event to a row and records whether the delivery still owned the
// row.
func (s *settler) applyCustomEvent(ctx context.Context, ex driver.Execer, j *job) (err error) {
	e, d := j.s.Verdict.Event, s.queue.DB.Dialect
	texts, known := s.layout.Events[e.Name]
	if !known { // the runtime validates events first
		return fmt.Errorf("%q: %w", e.Name, settle.ErrNoEvent)
	}
	args := schema.Args{"id": d.Argument(j.row.id)}
	for name, v := range e.Args {
		if v, err = sqldriver.DefaultParameterConverter.ConvertValue(v); err != nil {
			return err
		}
		args[name] = d.Argument(v)
	}
	if j.touched, err = s.matches(ctx, ex, s.stmts.LockClaimed, j.row); err != nil || !j.touched {
		return err
	}
	for i, text := range texts {
		sql, values, err := schema.Bind(d, text, args)
		if err != nil {
			return err
		}
		n, err := ex.Exec(s.statementContext(ctx), sql, values...)
		if err != nil {
			return err
		}
		if i == 0 && n == 0 {
			return &settle.RefusedError{Reason: "the SQL of " + schema.EventSetting(e.Name), Err: errNothing}
		}
	}
	if stays, err := s.matches(ctx, ex, s.stmts.StillQueued, j.row); err != nil || !stays {
		return err
	}
	return &settle.RefusedError{Reason: "the SQL of " + schema.EventSetting(e.Name), Err: errStays}
}

// fit is how much of a cause is stored with a verdict.
type fit uint8

const (
	fitAll   fit = iota // as much as the column appears to hold
	fitShort            // a short ASCII prefix
	fitNone
)

// shortBytes is what fitShort keeps.
const shortBytes = 50

// markedCause returns the cause of a verdict, after the mark of a row that waits in place.
func (s *core) markedCause(j *job) error {
	e, cause := s.event(j), j.s.Verdict.Cause
	if !e.InPlace() {
		return cause
	}
	mark := schema.Mark(s.layout, e, j.row.attempt)
	if cause != nil {
		mark += cause.Error()
	}
	if mark == "" {
		return nil
	}
	return errors.New(mark)
}

// causeOf returns the value of the Cause column for a row's verdict.
func (s *core) causeOf(r *row, cause error) any {
	column := s.layout.Column(schema.RoleCause)
	if cause == nil || r.fit == fitNone {
		return schema.EmptyValue(column)
	}
	width := func(c rune) int { return schema.DialectOf(s.layout).Width(column, c) }
	bytes := column.Bytes
	if r.fit == fitShort {
		bytes = shortBytes
		width = func(c rune) int {
			if c < ' ' || c > '~' {
				return 0
			}
			return 1
		}
	}
	return schema.TruncateText(cause.Error(), column.Length, bytes, width)
}

// Columns may be added while a consumer runs. That affects only the statements that move a dead
// letter to another table, because they must copy every column.

// deadTableRefresh caches those statements as of the last check of both tables.
type deadTableRefresh struct {
	stmts atomic.Pointer[schema.Statements] // nil until the first refresh
	turn  chan struct{}                     // the holder refreshes while others wait for the result
	last  time.Time                         // guarded by turn
}

const (
	columnRefreshPolls   = 20          // the refresh interval, in multiples of Poll
	columnRefreshTimeout = time.Second // per refresh
)

// statementsFor returns the statement set that contains an event.
func (s *core) statementsFor(e schema.Event) *schema.Statements {
	if e == schema.EventDeadLetter {
		if t := s.deadTable.stmts.Load(); t != nil {
			return t
		}
	}
	return s.stmts
}

// readColumns refreshes the columns of both tables before rows are moved. On failure the previous
// statements stay in use.
func (s *settler) readColumns(ctx context.Context, jobs []job) {
	if s.layout.DeadName() == "" || !slices.ContainsFunc(jobs, func(j job) bool { return s.event(&j) == schema.EventDeadLetter }) {
		return
	}
	m := &s.deadTable
	select {
	case m.turn <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-m.turn }()
	if time.Since(m.last) < columnRefreshPolls*s.queue.DB.Poll {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, columnRefreshTimeout)
	defer cancel()
	l, err := s.queue.LoadLayout(ctx, s.reg)
	if err == nil {
		l.Use = s.layout.Use
		var made *schema.Statements
		if made, err = schema.BuildDeadLetter(l, s.source); err == nil {
			m.stmts.Store(made)
		}
	}
	var config *settle.ConfigError
	if errors.As(err, &config) && !config.MayPass { // for example, the dead-letter table lacks a column
		s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: err})
	}
	m.last = time.Now()
}
