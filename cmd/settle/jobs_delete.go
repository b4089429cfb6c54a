package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq/control"
)

// jobsDelete is `settle jobs delete`.
func (s *shell) jobsDelete(ctx context.Context, cmd *cli.Command) error {
	sel, err := selectionOf(cmd)
	if err != nil {
		return err
	}
	hasIDs := !s.coversSeveral() && len(s.args.values) > 1
	switch text, hasText := sel.given["text"]; {
	case len(sel.given) == 0 && !hasIDs:
		return usageErrorf("no jobs are selected; give their IDs, or -state, %s or -cause-id", searchList)
	case hasText && strings.TrimSpace(text) == "":
		return usageErrorf("-text is empty; give it a value or remove it")
	}
	sel.outbox = cmd.String("outbox")
	c := change{action.Change{Kind: action.Erase}, "permanently delete %s", "deleted", jobs}
	// A deletion in all queues and states also covers outbox records and the control table, even if it finds no
	// job to ask about.
	coversAll := slices.Contains(s.args.patterns, action.Wildcard) && len(sel.States) == 0 && sel.ID == ""
	if coversAll && sel.outbox != "" && s.asks(c) {
		if err := s.confirm(fmt.Sprintf("outbox %q: permanently empty the finished records that match?", sel.outbox)); err != nil {
			return err
		}
	}
	if err := s.changeJobs(ctx, sel, c); err != nil || !coversAll {
		return err
	}
	if s.dryRun {
		if sel.outbox != "" {
			s.note("dry run: the finished records of outbox %q that match would be emptied too; they are not counted", sel.outbox)
		}
		return nil
	}
	if sel.outbox != "" {
		s.note("the finished records of outbox %q that match were emptied too; they are not counted", sel.outbox)
	}
	return s.eraseControlData(ctx)
}

// eraseControlData removes the keys and errors of jobs from the control table.
func (s *shell) eraseControlData(ctx context.Context) error {
	ctl, end, err := s.openControl()
	if err != nil {
		return err
	}
	defer end()
	err = ctl.EraseJobData(ctx)
	// MySQL does not tell this account whether the table exists, and a service need not have one.
	if errors.Is(err, control.ErrNoTable) && !s.namesControl && s.controlURL == "" {
		s.note("warning: a control table may still have keys and errors of these jobs: %v", err)
		return nil
	}
	return err
}

// otherDeadLetters returns where the queue is recorded to dead-letter, and the dead-letter table that has the
// usual name.
func (q *jobQueue) otherDeadLetters(ctx context.Context) ([]string, error) {
	names := []string{q.groups.DeadLettersOf(q.name)}
	b, err := q.browser(ctx)
	paired, ok := b.(withDeadTable)
	if !ok {
		return names, err
	}
	_, err = paired.dead.Queues(ctx)
	if errors.As(err, new(*settle.ConfigError)) { // the table has other columns, so the name is a coincidence
		return names, nil
	}
	return append(names, tableprefix.DeadLetter+paired.dead.Table().Name), err
}
