package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/settlemq/settle"
)

// settler makes verdicts true of rows: many at once, and one by one if
// many at once is not to be had or one of them is in the way.
type settler struct {
	*core
	passed   atomic.Int64 // settlements and renewals that the database took
	careful  atomic.Bool  // a settlement was refused: row locks have a savepoint from then on
	verifies atomic.Bool  // the table may suppress a settlement, see applyVerified
	ackless  atomic.Bool  // the database takes no acknowledgement, whatever the row
	unacked  unacked      // the same, as far as shows
}

// settleTogether settles rows in one transaction. A row that the database does not take does not keep the
// others from it: they are settled without it.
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

// waits reports whether a row has waited for a lock when it was to be settled, and is settled behind the others.
func waits(j *job) bool { return j.row.waits }

func (s *settler) settleGroup(ctx context.Context, todo []*job) {
	err := s.briefly(ctx, s.short(), func(ctx context.Context) error { return s.settleOnce(ctx, todo) })
	switch {
	case err == nil:
		s.conclude(ctx, todo)
	case s.waited(err) && s.texts.lockFree != nil:
		for _, j := range todo {
			j.row.unsure = j.row.unsure || unknown(err)
		}
		s.settleUnlocked(ctx, todo)
	default:
		s.takesNoAck(ctx, err) // soon, as claims go on meanwhile
		s.settleApart(todo, err, s.alone(ctx))
	}
}

func refs(jobs []job) []*job {
	all := make([]*job, len(jobs))
	for i := range jobs {
		all[i] = &jobs[i]
	}
	return all
}

// alone settles rows in a transaction of their own.
func (s *settler) alone(ctx context.Context) settleFunc {
	ctx = context.WithValue(ctx, inParts{}, true)
	return func(todo []*job) error {
		err := s.briefly(ctx, s.short(), func(ctx context.Context) error { return s.settleOnce(ctx, todo) })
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
		return s.run.batch(ctx, func() []Step { return s.steps(todo) })
	}
	return s.run.run(ctx, func(ex Execer) error { return s.applyAll(ctx, ex, todo) })
}

func (s *settler) fail(todo []*job, err error) {
	for _, j := range todo {
		j.row.unsure = j.row.unsure || unknown(err)
		j.s.Err = s.about(j, err)
	}
}

// about says which settlement an error is about.
func (s *core) about(j *job, err error) error {
	return fmt.Errorf("%s: %s of row %s: %w", s.source, j.s.Verdict, idText(j.row.id), err)
}

// event returns the event that makes the verdict of j true.
func (s *core) event(j *job) event {
	e := eventOf(j.s.Verdict, s.reg.DeadLetter != "")
	if e == eventRelease && j.row.fit != fitAll {
		return eventFree
	}
	return e
}

// inLists reports whether the statements for many rows serve all of todo.
func (s *settler) inLists(todo []*job) bool {
	for _, j := range todo {
		if !s.listed(j) {
			return false
		}
	}
	return true
}

// listed reports whether there is a statement for many rows that serves j, or no need of one.
func (s *core) listed(j *job) bool {
	e := s.event(j)
	return j.s.Verdict.Event == nil && (s.textsOf(e).many[e] != nil || len(s.textsOf(e).events[e]) == 0)
}

// applyAll makes the verdicts true: those together that there are lists for, and each other by itself.
func (s *settler) applyAll(ctx context.Context, ex Execer, todo []*job) error {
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

// apply makes a verdict true of its row, and finds out whether the row was still the delivery's.
func (s *settler) apply(ctx context.Context, ex Execer, j *job) (err error) {
	if j.s.Verdict.Event != nil {
		return s.applyOwn(ctx, ex, j)
	}
	r, e := j.row, s.event(j)
	vs := s.valuesOf(r)
	vs.delay, vs.cause = micros(j.s.Verdict.Delay), s.causeOf(r, j.s.Verdict.Cause)
	j.touched, err = s.exec(ctx, ex, e, r, &vs)
	if errors.Is(err, errSwallowed) {
		return s.swallowed(j)
	}
	return err
}

// exec runs the statements of an event for a row, the first of which is fenced. It fails if a dead letter stays where it was copied from.
func (s *core) exec(ctx context.Context, ex Execer, e event, r *row, vs *values) (bool, error) {
tokens:
	for vs.token = range r.tokens {
		for i, st := range s.textsOf(e).events[e] {
			n, err := st.exec(s.bound(ctx), ex, vs)
			if err != nil {
				return false, err
			}
			switch {
			case n > 0:
			case i == 0:
				continue tokens
			case e == eventDeadLetter && len(s.layout.Statements.DeadLetter) == 0:
				return false, errSwallowed
			}
		}
		return true, nil
	}
	return false, nil
}

// vanished reports whether a row is not as its claim found it any more: what
// may have been committed is, or somebody who had the row since has settled it.
func (s *core) vanished(ctx context.Context, r *row) (bool, error) {
	vs := s.valuesOf(r)
	var n int
	_, err := queryOne(s.bound(ctx), s.queue.db.DB, s.texts.present.sql, s.texts.present.args(&vs), &n)
	if err == nil && n == 0 {
		err = s.unseen(ctx)
	}
	return err == nil && n == 0, err
}

// unclaimed gives rows back that were claimed and cannot be handed out, at no cost in attempts.
func (s *settler) unclaimed(ctx context.Context, rows []*row) error {
	ctx = timed(ctx, callTimeout) // and not in the time of a claim
	todo := make([]*job, len(rows))
	for i, r := range rows {
		one := settle.Settlement{Delivery: &r.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}}
		todo[i] = &job{s: &one, row: r}
	}
	return s.settleOnce(ctx, todo)
}

// freeAll gives rows back, their attempts spent. One that the database refuses to give back does not keep the others.
func (s *settler) freeAll(ctx context.Context, rows []*row) error {
	by := func(from, to int) error {
		return s.run.run(ctx, func(ex Execer) error { return s.free(ctx, ex, rows[from:to]) })
	}
	err := by(0, len(rows))
	if err == nil {
		return nil
	}
	return errors.Join(s.queue.db.apart(len(rows), err, by)...)
}

// free gives rows back, their attempts spent, on ex.
func (s *settler) free(ctx context.Context, ex Execer, rows []*row) error {
	for _, r := range rows {
		vs := s.valuesOf(r)
		if _, err := s.exec(ctx, ex, eventFree, r, &vs); err != nil {
			return err
		}
	}
	return nil
}

// entries are rows of one event on their way to the database, side by side.
type entries struct {
	jobs                    []*job // an entry's; a job has one for each token that may be its row's
	ids, tokens, nextTokens []any
	attempts, delays        []any
	causes                  []any
}

// newEntries has room for the settlements of n rows, in one piece.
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

// addRow adds a row, once for each token that it may have.
func (e *entries) addRow(j *job, r *row) {
	for token := range r.tokens {
		e.add(j, r, token)
	}
}

func (e *entries) len() int { return len(e.ids) }

// packed is all that is known of each entry, as [Packer] has it.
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

// step is the statement that works on all entries. touched is called with the
// number of each that was still its delivery's.
func (s *settler) step(st *statement, e *entries, touched func(int)) Step {
	server := s.queue.db.Dialect.(Server)
	vs := s.values()
	vs.lists = &lists{}
	for _, l := range []struct {
		of    *any
		param param
		from  []any
	}{
		{&vs.lists.ids, paramIDs, e.ids},
		{&vs.lists.attempts, paramAttempts, e.attempts},
		{&vs.lists.tokens, paramTokens, e.tokens},
		{&vs.lists.nextTokens, paramNextTokens, e.nextTokens},
		{&vs.lists.delays, paramDelays, e.delays},
		{&vs.lists.causes, paramCauses, e.causes},
	} {
		if st.names(l.param) {
			*l.of = server.List(l.from)
		}
	}
	if st.names(paramRows) {
		vs.lists.rows = server.Pack(e.packed())
	}
	return Step{SQL: st.sql, Args: st.args(&vs), ByID: true, Rows: func(rows Rows) error {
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

// singly is the statement that settles the row of a job.
func (s *settler) singly(st *statement, j *job) Step {
	vs := s.valuesOf(j.row)
	vs.delay, vs.cause = micros(j.s.Verdict.Delay), s.causeOf(j.row, j.s.Verdict.Cause)
	return Step{SQL: st.sql, Args: st.args(&vs), ByID: true, Touched: func(n int64) { j.touched = n > 0 }}
}

// steps are the statements that settle todo, one an event: in lists, or, if an event
// has one row, the statement for one, which a database finds a plan for once. They set touched.
func (s *settler) steps(todo []*job) []Step {
	var byEvent [eventCount]*entries
	for _, j := range todo {
		e := s.event(j)
		j.touched = s.textsOf(e).many[e] == nil // nothing to do is done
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
			in.delays = append(in.delays, micros(j.s.Verdict.Delay))
			in.causes = append(in.causes, s.causeOf(j.row, j.s.Verdict.Cause))
		}
	}
	var all []Step
	for e, in := range byEvent {
		switch {
		case in == nil:
		case in.len() == 1 && len(s.textsOf(event(e)).events[e]) == 1:
			all = append(all, s.singly(s.textsOf(event(e)).events[e][0], in.jobs[0]))
		default:
			all = append(all, s.step(s.textsOf(event(e)).many[e], in, func(n int) { in.jobs[n].touched = true }))
		}
	}
	return all
}
