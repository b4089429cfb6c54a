package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/reason"
)

// causeGroup is one row of `settle dead list`.
type causeGroup struct {
	Cause   string    `json:"cause"`
	ID      string    `json:"cause_id"`
	Letters int       `json:"letters"`
	From    string    `json:"from,omitempty"` // one of the original queues
	Types   []string  `json:"types,omitempty"`
	First   time.Time `json:"first,omitzero"`
	Last    time.Time `json:"last,omitzero"`
	Example string    `json:"letter"`

	dlq string
}

// causeID returns the value of -cause-id that selects a cause and the others like it.
func causeID(cause string) string {
	_, id := reason.Group(cause)
	return id
}

// listCauses prints a row for each cause of each queue, and commands that act on the first row.
func (s *shell) listCauses(ctx context.Context, d *deadScope, queues []action.DeadQueue) (rows int, err error) {
	all, err := s.readCauses(ctx, d, queues)
	if err != nil || len(all) == 0 {
		return 0, err
	}
	if s.json {
		for _, g := range all {
			err = errors.Join(err, s.printJSON(g))
		}
		return len(all), err
	}
	lines := make([]table.Row, len(all))
	for i, g := range all {
		lines[i] = table.Row{
			g.Letters, cmp.Or(causePattern(g.Cause), "(none recorded)"), g.ID, line(strings.Join(g.Types, ","), narrow), truncate(shownName(g.From)),
			formatTime(g.First), formatTime(g.Last), line(g.Example, narrow),
		}
	}
	s.print(table.Row{"count", "cause", "cause id", "type", "from", "first failed", "last failed", "example"}, lines)
	s.suggestRedrive(d, all[0])
	return len(all), nil
}

// readCauses returns the causes of the selected dead letters, the most frequent first.
func (s *shell) readCauses(ctx context.Context, d *deadScope, queues []action.DeadQueue) (all []causeGroup, err error) {
	step, end := s.progress("reading", s.progressTotal(ctx, d))
	defer end()
	for _, q := range queues {
		var tally action.Tally
		err := q.Walk(ctx, deadletter.Query{Filter: d.LetterFilter(), Preview: 1}, func(l *deadletter.Letter) deadletter.Action {
			tally.Add(action.OfLetter(l))
			step()
			return deadletter.ActionKeep
		})
		if err != nil {
			return nil, err
		}
		for _, c := range tally.Sorted() {
			all = append(all, causeGroup{c.Text, c.ID, c.Count, cmp.Or(c.Queues...), c.Types, c.First.UTC(), c.Last.UTC(), c.Example, q.Group})
		}
	}
	slices.SortStableFunc(all, func(a, b causeGroup) int { return cmp.Compare(b.Letters, a.Letters) })
	return all, nil
}

// suggestRedrive prints commands that act on the first row.
func (s *shell) suggestRedrive(d *deadScope, first causeGroup) {
	again := "settle" + s.repeatedFlags() + " dead"
	flags := flagIfSet("from", d.From)
	if d.Table != nil && strings.HasPrefix(first.dlq, tableprefix.DeadLetter) { // it holds several queues
		flags = flagIfSet("from", first.From)
	}
	if d.names.allowLive {
		flags += " -allow-live"
	}
	redrive := again + " redrive -cause-id " + first.ID + d.repeated()
	s.note("\nshow the example:      %s show%s%s", again, flags, operands(first.dlq, first.Example))
	s.note("redrive the first row: %s%s%s", redrive, flags, operands(first.dlq))
	if s.coversSeveral() {
		for _, pattern := range s.args.patterns {
			redrive += flagIfSet("queue", pattern)
		}
		s.note("in all these queues:   %s", redrive)
	}
}
