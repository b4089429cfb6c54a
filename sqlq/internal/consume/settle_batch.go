package consume

import (
	"errors"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the statements that settle many rows at a time.

// entries holds the rows of one event as parallel lists for a batch statement.
type entries struct {
	jobs                    []*job // per entry; a job has one entry for each possible token
	ids, tokens, nextTokens []any
	attempts, delays        []any
	causes                  []any
	records                 []*schema.RecordValues // empty without the job record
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

// addRow adds one entry for each token that the row may have.
func (e *entries) addRow(j *job, r *row) {
	fence := r.flight.Fence()
	for token := range fence.Tokens {
		e.jobs = append(e.jobs, j)
		e.ids = append(e.ids, r.id)
		e.attempts = append(e.attempts, fence.Attempt)
		e.tokens = append(e.tokens, token)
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
		if len(e.records) > 0 {
			all[i] = append(all[i], e.records[i][:]...)
		}
	}
	return all
}

// recordLists returns the lists of record values that a statement takes, or nil without the record.
func (e *entries) recordLists(server schema.Server, st *schema.Statement) *schema.RecordValues {
	if len(e.records) == 0 {
		return nil
	}
	lists := new(schema.RecordValues)
	for at := range lists {
		if st.Names(schema.ParamRecords + schema.Param(at)) {
			values := make([]any, len(e.records))
			for i, r := range e.records {
				values[i] = r[at]
			}
			lists[at] = server.List(values)
		}
	}
	return lists
}

// step returns the batch statement for all entries. It calls touched with the index of each entry
// that its delivery still owned.
func (s *settler) step(st *schema.Statement, e *entries, touched func(int)) driver.Step {
	server := s.queue.DB.Dialect.(schema.Server)
	vs := s.values()
	vs.Lists = &schema.RowLists{}
	vs.Record = e.recordLists(server, st)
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
	return positionsStep(st, &vs, e.len(), touched)
}

// positionsStep returns a statement about count rows, and calls touched with each position in its result.
func positionsStep(st *schema.Statement, vs *schema.Values, count int, touched func(int)) driver.Step {
	return driver.Step{SQL: st.SQL, Args: st.Args(vs), ByID: true, Rows: func(rows driver.Rows) error {
		for rows.Next() {
			var n int
			if err := rows.Scan(&n); err != nil {
				return err
			}
			if n < 0 || n >= count {
				return errors.New("statement returned an out-of-range row number")
			}
			touched(n)
		}
		return nil
	}}
}

// singly returns the statement that settles one job's row.
func (s *settler) singly(st *schema.Statement, in *entries) driver.Step {
	j := in.jobs[0]
	vs := s.valuesOf(j.row)
	if len(in.records) > 0 {
		vs.Record = in.records[0]
	}
	vs.Delay = schema.Micros(j.s.Verdict.Delay)
	vs.Cause = s.causeOf(j, j.s.Verdict.Cause)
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
			in.causes = append(in.causes, s.causeOf(j, j.s.Verdict.Cause))
			if values := j.row.recorder.values(e, j.s.Verdict); values != nil {
				in.records = append(in.records, values)
			}
		}
	}
	var all []driver.Step
	for e, in := range byEvent {
		switch {
		case in == nil:
		case in.len() == 1 && len(s.statementsFor(schema.Event(e)).Events[e]) == 1:
			all = append(all, s.singly(s.statementsFor(schema.Event(e)).Events[e][0], in))
		default:
			all = append(all, s.step(s.statementsFor(schema.Event(e)).Many[e], in, func(n int) { in.jobs[n].touched = true }))
		}
	}
	return all
}
