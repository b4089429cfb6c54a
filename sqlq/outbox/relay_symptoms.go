package outbox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file reports records that do not leave the outbox while the relay itself works.

const watchEvery = 30 * time.Second

var headTask = outage.Task{Name: "reading the first record of the outbox", Effect: "unsent records and dead letters are not reported"}

// watchHead reports a finding for as long as the same record is the first of those that meet a condition.
// describe returns the finding's text, or "" if there is nothing to report.
func (s *session) watchHead(ctx context.Context, condition, severity string, describe func(head) string) {
	reporter := symptom.NewReporter(ctx)
	defer reporter.Set()
	var last head
	var since time.Time
	var check outage.Check
	logger := s.Box.o.Logger.With("outbox", s.Box.name)
	for ctxtime.Sleep(ctx, watchEvery) {
		read, cancel := context.WithTimeout(ctx, defaultTimeout)
		first, err := s.Box.readHead(read, s.t, condition)
		cancel()
		check.Record(ctx, logger, headTask, err)
		if err != nil {
			continue
		}
		text := describe(first)
		if first.id == "" || text == "" || first.id != last.id || first.due != last.due {
			last = first
			since = time.Now()
			reporter.Set()
			continue
		}
		f := symptom.Finding{Kind: symptom.Service, Severity: severity, Source: s.Name(), Since: since, Text: text}
		if first.reason != "" {
			f.Err = errors.New(first.reason)
		}
		reporter.Set(f)
	}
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
