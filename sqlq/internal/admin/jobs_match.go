package admin

import (
	"bytes"
	"database/sql"
	"fmt"
	"strings"

	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file decides whether a row matches a filter.

// candidate is a row of a stream, with the columns that the filter needs.
type candidate struct {
	schema.Scanner
	priority, at  sql.NullString // the sort keys, as text
	state         int64          // a [sqlq.State], in a type that drivers scan without reflection
	unique, cause sql.NullString
	final, group  sql.NullString
	size          int
	matches       bool
}

// columns returns the select list of a stream, and the destinations in c.
func (s *jobSearch) columns(st *stream, c *candidate) (fields string, dest []any) {
	l := s.l
	f := &s.filter
	all := []string{l.Out(schema.RoleID, "t"), s.statusFields()}
	dest = []any{&c.ID, &c.state, &c.Attempt}
	add := func(needed bool, r schema.Role, into any) {
		if needed && l.Has(r) {
			all = append(all, l.Out(r, "t"))
			dest = append(dest, into)
		}
	}
	for _, k := range st.keys {
		into := &c.at
		switch k.role {
		case schema.RoleID:
			continue
		case schema.RolePriority:
			into = &c.priority
		}
		// A key is read as text, which a time column takes back unchanged.
		all = append(all, s.q.db.Dialect.Out(schema.RoleKey, l.Column(k.role), "t."+l.Q(k.role)))
		dest = append(dest, into)
	}
	if st.group != "" {
		all = append(all, st.group)
		dest = append(dest, &c.group)
	}
	add(len(s.streams) > 1 && f.State != sqlq.JobReady || s.dead && st.group != "", schema.RoleRetryAfter, &c.Due)
	add(l.Column(schema.RoleID).Kind != schema.KindInteger, schema.RoleCreatedAt, &c.Created)
	add(f.Type+f.ID+f.Text+f.Schedule+f.StoredSchedule != "", schema.RoleHeaders, &c.Headers)
	add(f.Key+f.Text != "", schema.RoleKey, &c.Key)
	add(f.Key != "", schema.RoleUnique, &c.unique)
	add(f.Text+f.CauseID != "" || f.Failed, schema.RoleCause, &c.cause)
	add(f.Final != "", schema.RoleFinalState, &c.final)
	if s.readsBody() {
		prefix, size := l.PayloadPrefix(inlineText)
		all = append(all, prefix, size)
		dest = append(dest, &c.Payload, &c.size)
	}
	return strings.Join(all, ", "), dest
}

// match applies the filter to a row.
func (s *jobSearch) match(c *candidate) bool {
	f := &s.filter
	job := sqlq.Job{Status: s.status(sqlq.State(c.state), c.Attempt), UniqueKey: c.unique.String}
	job.Attempts = int(c.Attempt - 1)
	job.Cause = schema.Unmarked(c.cause.String)
	job.Final = sqlq.FinalState(c.final.String)
	if s.sections != nil {
		_, job.Status = s.sections.find(c.group.String, job.Status)
	}
	if s.sections != nil && job.Status == "" || !s.hasState(job.Status) || !s.existed(c.ID, c.Created) ||
		lacks(c.Headers, f.Type) || lacks(c.Headers, f.ID) || lacks(c.Headers, f.StoredSchedule) ||
		f.Schedule != "" && lacks(c.Headers, headers.Entry) || f.Key != "" && f.Key != c.Key.String && f.Key != c.unique.String ||
		!s.selectsFailure(&job) {
		c.size = 0 // its body does not matter
		return false
	}
	if f.Text != "" && f.Type+f.ID == "" && bytes.IndexByte(c.Headers, '\\') < 0 && !s.text.In(c.Headers) {
		c.Headers = nil // saves decoding them
	}
	job.Message = c.Message(s.l)
	if f.Argument != "" && len(c.Payload) < c.size { // a part of the body may be other JSON
		return false
	}
	// A scan finds a Message.ID, unless [jobSearch.byRowID] has returned the row.
	isNamed := f.ID == schema.IDText(c.ID) && (f.MessageID == "" || s.storesIDAsRowID())
	if f.ID != "" && (f.ID != job.Message.ID || isNamed || f.RowID != "") {
		return false
	}
	return s.selects(&job)
}

// hasState applies the filter's State. Without one, it covers every state.
func (s *jobSearch) hasState(status sqlq.JobState) bool {
	return s.filter.State == "" || s.filter.State.Includes(status)
}

// lacks reports whether encoded headers certainly do not contain a value. That saves decoding them.
func lacks(headers []byte, value string) bool {
	return value != "" && !bytes.Contains(headers, []byte(value)) && bytes.IndexByte(headers, '\\') < 0
}

// selects applies the filter, except for its State, ID and AsOf.
func (s *jobSearch) selects(job *sqlq.Job) bool {
	f := &s.filter
	m := &job.Message
	return (f.Type == "" || f.Type == m.Type) && (f.Final == "" || f.Final == job.Final) &&
		(f.Key == "" || f.Key == m.Key || f.Key == job.UniqueKey) &&
		search.OfSchedule(m, f.Schedule, f.StoredSchedule) &&
		(f.Text == "" || s.text.InMessage(m, job.Cause)) &&
		s.selectsFailure(job) &&
		(f.Argument == "" || s.hasArgument(m.Body))
}

// selectsFailure applies the filter's Failed and CauseID.
func (s *jobSearch) selectsFailure(job *sqlq.Job) bool {
	f := &s.filter
	if f.CauseID != "" {
		return job.HasFailed() && reason.Has(job.Cause, f.CauseID)
	}
	return !f.Failed || job.HasFailed()
}

// hasArgument applies the filter's Argument to a job that meets its other conditions.
func (s *jobSearch) hasArgument(body []byte) bool {
	found := s.argument.In(body)
	if !found {
		s.hint.Add(body)
	}
	return found
}

// mayHaveFailed returns a condition that failed jobs meet, if the filter selects those among ready jobs. It
// skips the new jobs of a backlog.
func (s *jobSearch) mayHaveFailed() string {
	l := s.l
	f := &s.filter
	if !f.Failed && f.CauseID == "" || !f.State.Includes(sqlq.JobReady) || !l.Has(schema.RoleAttempt) {
		return ""
	}
	condition := fmt.Sprintf("t.%s > 1", l.Q(schema.RoleAttempt))
	if l.Has(schema.RoleCause) {
		condition += fmt.Sprintf(" OR t.%s IS NOT NULL", l.Q(schema.RoleCause))
	}
	return "(" + condition + ")"
}

// readsBody reports whether the filter needs the bodies.
func (s *jobSearch) readsBody() bool { return s.filter.Text != "" || s.filter.Argument != "" }

// isFiltered reports whether the filter selects by the content of jobs.
func (s *jobSearch) isFiltered() bool {
	f := s.filter
	return f != sqlq.JobFilter{State: f.State, DeadLetter: f.DeadLetter, AsOf: f.AsOf}
}

// prepare validates and parses the parts of the filter that are decided in Go.
func (s *jobSearch) prepare() (err error) {
	f := &s.filter
	if err := search.CheckLength(f.Type, f.Key, f.ID, f.Text, f.Argument, f.CauseID, f.AsOf, f.Schedule, f.StoredSchedule); err != nil {
		return fmt.Errorf("%s: %w", s.q.name, err)
	}
	if err := s.q.checkScheduleFilter(s.l, f.Schedule+f.StoredSchedule); err != nil {
		return err
	}
	if f.CauseID != "" && !reason.IsID(f.CauseID) {
		return schema.ConfigError(s.q.name, "CauseID", fmt.Sprintf("%q is not the ID of a cause", f.CauseID), "copy it from the output of settle jobs causes")
	}
	if s.argument, err = search.ParseArgument(f.Argument); err != nil {
		return schema.ConfigError(s.q.name, "Argument", err.Error(), "correct it, or leave it empty")
	}
	s.hint = s.argument.Hint()
	s.text = search.New(f.Text)
	return nil
}

// checkScheduleFilter rejects the name of a schedule if the table cannot record it. The error is not
// [errors.ErrUnsupported], which a search of all states skips.
func (q *Queue) checkScheduleFilter(l *schema.Layout, name string) error {
	if name == "" || l.Has(schema.RoleHeaders) {
		return nil
	}
	return schema.ConfigError(q.name, "Headers", "the table has no such column, so its jobs cannot be filtered by schedule", "use another filter, or add the column and set Table.Headers")
}
