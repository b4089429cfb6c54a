package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/sqlq/engine"
)

func (s *shell) deadSendBack(ctx context.Context, cmd *cli.Command) error {
	sel, err := selectionOf(cmd)
	if err = cmp.Or(err, checkTo(cmd.IsSet("to"), cmd.String("to"))); err != nil {
		return err
	}
	return s.changeDead(ctx, sel, deadNamesOf(cmd), change{action.Change{Kind: action.Redrive}, "", "redriven", deadLetters})
}

func (s *shell) deadDelete(ctx context.Context, cmd *cli.Command) error {
	sel, err := selectionOf(cmd)
	if err != nil {
		return err
	}
	return s.changeDead(ctx, sel, deadNamesOf(cmd), change{action.Change{Kind: action.Delete}, "permanently delete %s", "deleted", deadLetters})
}

// checkTo rejects an empty -to, because an unset shell variable must not select the original queue.
func checkTo(isSet bool, to string) error {
	if isSet && to == "" {
		return usageErrorf("-to is empty; give it a value or remove it")
	}
	return nil
}

// changeDead changes the selected dead letters of the queue in the arguments, or of the queues of -queue.
func (s *shell) changeDead(ctx context.Context, sel selection, names deadNames, c change) error {
	if err := sel.checkEmpty(); err != nil && !sel.all {
		return err
	}
	d, err := s.openDead(ctx, sel, names, "DLQ", "ID...")
	if err != nil {
		return err
	}
	defer d.close()
	switch isWhole := d.isWhole(); {
	case isWhole && !d.all && d.From != "":
		return usageErrorf("%s: -from also selects every row that does not record its original queue; select dead letters by ID, -cause, -cause-id, %s, -since or -until, or add -all", d.name, searchList)
	case isWhole != d.all:
		return usageErrorf("select dead letters either by ID, -cause, -cause-id, %s, -from, -since or -until, or with -all alone; for several queues, use -queue", searchList)
	case c.Kind == action.Delete && !isWhole && d.From != "" && !d.recordsOrigin(d.dlq):
		s.note("warning: -from also selects the rows that do not record their original queue")
	}
	switch {
	case c.Kind == action.Redrive:
		c.To = d.names.to
		if err = s.checkDestination(ctx, d.server, d.dlq, d.names); err == nil {
			err = s.forgetSharedOrigin(ctx, d)
		}
	case s.asks(c) && !s.interactive:
		if d.DeadLetters != nil { // the advice to add -yes must not be given for a live queue
			_, _, err = deadletter.List(ctx, d.DeadLetters, deadletter.Query{Limit: 1, Preview: 1})
		}
		err = cmp.Or(err, usageErrorf("delete needs confirmation, but the input is not a terminal; add -yes, or -dry-run to count only"))
	}
	if err != nil {
		return err
	}
	if t, ok := d.server.(*sqlBackend); ok && t.loaded && !strings.HasPrefix(d.dlq, outboxPrefix) {
		d.deadIn = action.TableOfDeadLetters(engine.NewQueue(t.db, t.table), d.dlq)
	}
	r, err := s.carryOut(ctx, d.selection, c, d.name, s.progressTotal(ctx, d))
	if r.Done+r.Failed+r.Unknown+r.Expired == 0 {
		if err == nil {
			err = s.checkDeadName(ctx, d.server, d.dlq)
		}
		if err != nil {
			return err
		}
	}
	finished := s.noteFinishedBatches(ctx, d.server, r.Batches)
	return cmp.Or(err, s.reportDead(d.name, c, r.Result, finished, len(d.IDs) > 0 || s.asks(c)))
}

// checkDestination rejects a redrive to a queue that nobody reads.
func (s *shell) checkDestination(ctx context.Context, srv server, dlq string, n deadNames) error {
	switch {
	case strings.HasPrefix(dlq, outboxPrefix): // its records go to a broker
		return nil
	case n.to != "" && s.knownGroups(ctx, srv).Consumed[n.to]: // it may have no rows
		return nil
	case n.to != "":
		return s.checkName(ctx, srv, n.to, rejectUnknown)
	case n.from != "" && !srv.recordsOrigin(dlq):
		return s.checkName(ctx, srv, n.from, warnUnknown)
	}
	return nil
}

// reportDead prints the result of a change. Its error says which dead letters were not changed. isExact
// reports that the user has named or confirmed each of them.
func (s *shell) reportDead(dlq string, c change, r action.Result, finished []jobtree.Finished, isExact bool) error {
	fields := make(map[string]any)
	if len(finished) > 0 {
		fields["finished_batches"] = finished
	}
	if r.Expired > 0 {
		fields["expired"] = r.Expired
	}
	if r.Unknown > 0 {
		unknowns := make([]map[string]any, len(r.Unknowns))
		for i, e := range r.Unknowns {
			unknowns[i] = map[string]any{"letter": e.ID, "why": truncate(e.Err.Error())}
		}
		fields["unknown"] = r.Unknown
		fields["unknowns"] = unknowns
	}
	if r.Readable > 0 {
		fields["readable"] = r.Readable
		fields["readable_reason"] = r.ReadableReason
	}
	if err := s.printResult(c, r, "letter", fields); err != nil {
		return err
	}
	if !s.json {
		if r.Expired > 0 {
			fmt.Fprintf(s.out, "%s left in the queue; to run expired messages, add -cause expired\n", count(r.Expired, "expired message", "expired messages"))
		}
		if r.Readable > 0 {
			fmt.Fprintf(s.out, "%s still readable: %s\n", count(r.Readable, "deleted record is", "deleted records are"), printable(r.ReadableReason))
		}
		for _, refused := range r.Refusals {
			s.note("dead letter %s not %s: %v", refused.ID, c.done, refused.Err)
		}
		for _, unknown := range r.Unknowns {
			s.note("dead letter %s: result unknown: %v", unknown.ID, unknown.Err)
		}
		if r.Unknown > 0 && c.Kind == action.Redrive {
			s.note("warning: check the messages with an unknown result, because another redrive can run them twice")
		}
	}
	switch {
	case r.Failed > 0:
		return partialError(fmt.Sprintf("%s: %s could not be %s", dlq, deadLetters(r.Failed), c.done))
	case isExact && r.Missing > 0:
		return fmt.Errorf("%s: %d of %d IDs: %w; %s", dlq, r.Missing, r.Handled(), deadletter.ErrNotFound, messageIDHint)
	case isExact && r.Expired > 0:
		return partialError(fmt.Sprintf("%s: %d of %d IDs have expired", dlq, r.Expired, r.Handled()))
	}
	return nil
}

func deadLetters(n int) string { return count(n, "dead letter", "dead letters") }
