package outbox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/internal/symptom"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reports records that do not leave the outbox while the relay itself works.

const watchEvery = 30 * time.Second

var headTask = outage.Task{Name: "reading the first record of the outbox", Effect: "unsent records and dead letters are not reported"}

// head is the first record of a state. A send changes its due time, and a failed try does not.
type head struct {
	id  string
	due int64
}

// watchHead reports a finding for as long as the same record is the first of those that meet a
// condition. text has a verb for the record's id.
func (s *session) watchHead(ctx context.Context, condition, severity, text string) {
	reporter := symptom.NewReporter(ctx)
	defer reporter.Set()
	var last head
	var since time.Time
	var check outage.Check
	logger := s.Box.o.Logger.With("outbox", s.Box.name)
	for ctxtime.Sleep(ctx, watchEvery) {
		first, reason, err := s.readHead(ctx, condition)
		check.Record(ctx, logger, headTask, err)
		if err != nil {
			continue
		}
		if first != last {
			last = first
			since = time.Now()
			reporter.Set()
		} else if first.id != "" {
			f := symptom.Finding{Kind: symptom.Service, Severity: severity, Source: s.Name(), Since: since, Text: fmt.Sprintf(text, first.id)}
			if reason != "" {
				f.Err = errors.New(reason)
			}
			reporter.Set(f)
		}
	}
}

func (s *session) watchUnsent(ctx context.Context) {
	side := s.t.side
	now := s.Box.db.Dialect.Now(side.Column(schema.RoleRetryAfter))
	due := fmt.Sprintf("%s AND t.%s <= %s", s.inState(":waiting"), side.Q(schema.RoleRetryAfter), now)
	s.watchHead(ctx, due, symptom.Urgent, "Record %s is due and is not being sent. It is rejected, locked, or behind an unfinished record with its key.")
}

func (s *session) watchDeadLetters(ctx context.Context) {
	s.watchHead(ctx, s.inState(":aside"), symptom.Warning, "The outbox has dead letters, such as record %s. Redrive or delete them.")
}

func (s *session) inState(parameter string) string {
	return fmt.Sprintf("t.%s = %s", s.t.side.Q(schema.RoleGroup), s.t.side.In(schema.RoleGroup, parameter))
}

// readHead returns the first record that meets a condition, in claim order, and its last error.
func (s *session) readHead(ctx context.Context, condition string) (first head, reason string, err error) {
	ctx, cancel := context.WithTimeout(ctx, defaultTimeout)
	defer cancel()
	side := s.t.side
	query := fmt.Sprintf("SELECT %s, %s, coalesce(%s, '') FROM %s AS t WHERE %s ORDER BY t.%s, t.%s",
		side.Out(schema.RoleID, "t"), side.Out(schema.RoleRetryAfter, "t"), side.Out(schema.RoleCause, "t"),
		side.Ref(), condition, side.Q(schema.RoleRetryAfter), side.Q(schema.RoleID))
	err = s.Box.store.Query(ctx, s.Box.db.DB, s.Box.db.Dialect.First(query, 1), schema.Args{}, func(rows driver.Rows) error {
		var id any
		err := rows.Scan(&id, &first.due, &reason)
		first.id = schema.IDText(id)
		return err
	})
	return first, reason, err
}
