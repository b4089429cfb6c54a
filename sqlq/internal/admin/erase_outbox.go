package admin

import (
	"context"
	"errors"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file extends the erasure of a whole table to the outboxes of its database handle.

// selectRecords finds the outbox records that the selection covers. It must precede the search for jobs, so that
// a record which is sent during the call is found in one of the two places. A record has no state and no row id.
func (s *selection) selectRecords(ctx context.Context) error {
	f := s.Filter
	if !s.coversTable() || f.State != "" || f.ID+f.RowID != "" {
		return nil
	}
	f.AsOf = "" // it is a position in the queue table
	for o := range database.Outboxes(s.q.db) {
		finish, err := o.SearchForErasure(ctx, s.Tx, f)
		if err != nil {
			return err
		}
		s.outboxes = append(s.outboxes, finish)
	}
	return nil
}

// eraseRecords erases the selected records, once the jobs are deleted. It fails if one of them is unsent.
func (s *selection) eraseRecords(ctx context.Context) (err error) {
	for _, finish := range s.outboxes {
		err = errors.Join(err, finish(ctx))
	}
	return err
}

// RecordFilter applies a job filter to the records of an outbox. It is not safe for concurrent use.
type RecordFilter struct{ search *jobSearch }

// NewRecordFilter validates the filter of an erasure. source names the outbox in errors, and l is its table
// with the headers.
func NewRecordFilter(source string, l *schema.Layout, f sqlq.JobFilter) (*RecordFilter, error) {
	switch {
	case f.State != "" || f.Failed || f.Final != "" || f.AsOf != "" || f.RowID != "":
		return nil, schema.ConfigError(source, "JobFilter", "State, Failed, Final, AsOf and RowID describe the rows of a queue, not outbox records", "leave them empty")
	case (f == sqlq.JobFilter{DeadLetter: f.DeadLetter, Text: f.Text}) && strings.TrimSpace(f.Text) == "":
		return nil, schema.ConfigError(source, "JobFilter", "it is empty, so it would erase every record", "set a field such as Key or Argument")
	}
	q := &Queue{name: source}
	if err := q.checkVerbatim(f); err != nil {
		return nil, err
	}
	s := &jobSearch{jobs: &jobs{messages: &messages{q: q, l: l}, l: l}, filter: f}
	return &RecordFilter{s}, s.prepare()
}

// ReadsBody reports whether Matches needs a record's body.
func (f *RecordFilter) ReadsBody() bool { return f.search.readsBody() }

// Matches reports whether the filter selects a record, which has a Message, a UniqueKey and a Cause.
func (f *RecordFilter) Matches(record *sqlq.Job) bool {
	hasID := func(id string) bool { return id == "" || id == record.Message.ID }
	return hasID(f.search.filter.ID) && hasID(f.search.filter.MessageID) && f.search.selects(record)
}
