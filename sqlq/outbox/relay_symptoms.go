package outbox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file reports records that do not leave the outbox while the relay itself works.

const watchEvery = 30 * time.Second

// watchHead reports a finding for as long as the same record is the first of those that meet a condition.
// describe returns the finding's text, or "" if there is nothing to report.
func (s *session) watchHead(ctx context.Context, condition, severity string, describe func(head) string) {
	var last head
	var since time.Time
	chore.Chore{
		Every: watchEvery, Logger: s.Box.o.Logger.With("outbox", s.Box.name),
		Name: "reading the first record of the outbox", Effect: "unsent records and dead letters are not reported",
	}.Run(ctx, func(ctx context.Context, round *chore.Round) error {
		ctx, cancel := context.WithTimeout(ctx, defaultTimeout)
		defer cancel()
		first, err := s.Box.readHead(ctx, s.t, condition)
		if err != nil {
			return err
		}
		text := describe(first)
		if first.id == "" || text == "" || first.id != last.id || first.due != last.due {
			last = first
			since = time.Now()
			round.Findings.Set()
			return nil
		}
		f := symptom.Finding{Kind: symptom.Service, Severity: severity, Source: s.Name(), Since: since, Text: text}
		if first.reason != "" {
			f.Err = errors.New(first.reason)
		}
		round.Findings.Set(f)
		return nil
	})
}

func (s *session) watchUnsent(ctx context.Context) {
	s.watchHead(ctx, s.t.isDue(s.Box.db.Dialect), symptom.Urgent, func(first head) string {
		switch {
		case s.health.failing(): // the runtime reports that error, and the record is not at fault
			return ""
		case first.reason != "": // the relay that has tried it may be in another process
			return fmt.Sprintf("Record %s is due, and its last send failed.", first.id)
		}
		return fmt.Sprintf("Record %s is due and is not being sent. It is locked, rejected by the database, or behind an unfinished record with its key.", first.id)
	})
}

func (s *session) watchDeadLetters(ctx context.Context) {
	s.watchHead(ctx, s.t.hasState(":aside"), symptom.Warning, func(first head) string {
		return fmt.Sprintf("The outbox has dead letters, such as record %s. Redrive or delete them.", first.id)
	})
}
