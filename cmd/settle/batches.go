package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
)

// This file lists, shows, closes and cancels the job batches of a queue table.

func (s *shell) batchesCommand() *cli.Command {
	paging := func(objects string, more ...cli.Flag) []cli.Flag {
		return append(more,
			&cli.IntFlag{Name: "limit", Aliases: []string{"n"}, Value: 20, Usage: "list at most `N` " + objects + ", up to 1000"},
			&cli.StringFlag{Name: "after", Usage: "continue at the `POSITION` that the previous page printed"})
	}
	return s.command("batches", "list, show, close and cancel job batches", "", s.group, nil,
		s.command("list", "list batches with their progress, newest first", "", s.withBatches(s.batchesList), paging("batches",
			&cli.StringFlag{Name: "state", Usage: fmt.Sprintf("select the batches in `STATE`, one of %v", batch.States())},
			&cli.StringFlag{Name: "parent", Usage: "select the children of the batch `ID`"})),
		s.command("show", "print one batch with its pending and failed members, and why it is stalled", "ID", s.withBatches(s.batchesShow), paging("failed members")),
		s.command("members", "list the jobs of a batch", "ID", s.withBatches(s.batchesMembers), paging("members",
			&cli.StringFlag{Name: "state", Usage: fmt.Sprintf("select the members in `STATE`, one of %v", batch.MemberStates())})),
		s.command("close", "allow an open batch to finish, after confirmation", "ID", s.withBatches(s.batchesClose), []cli.Flag{dryRunFlag(), yesFlag()}),
		s.command("cancel", "cancel a batch and its remaining members, after confirmation", "ID", s.withBatches(s.batchesCancel), []cli.Flag{dryRunFlag(), yesFlag()}))
}

// batchRequest is the input of a subcommand of `settle batches`.
type batchRequest struct {
	id                   string // the argument, if the command takes one
	state, parent, after string
	limit                int
}

// withBatches returns an action that calls do with the batches of the queue table.
func (s *shell) withBatches(do func(context.Context, *batch.Batches, batchRequest) error) cli.ActionFunc {
	return func(ctx context.Context, cmd *cli.Command) error {
		r := batchRequest{id: cmd.Args().First(), state: cmd.String("state"), parent: cmd.String("parent"), after: cmd.String("after"), limit: cmd.Int("limit")}
		err := s.args.none("name the queue table with -table")
		if cmd.ArgsUsage != "" {
			_, err = s.args.take("ID")
		}
		if err != nil {
			return err
		}
		if cmd.IsSet("limit") && (r.limit < 1 || r.limit > 1000) {
			return usageErrorf("invalid -limit %d; use 1 to 1000", r.limit)
		}
		t, err := s.openDatabase("batches exist only in queue tables")
		if err != nil {
			return err
		}
		defer t.close()
		if _, err := t.browser(ctx); err != nil {
			return err
		}
		ctl, end, err := s.openControl()
		if err != nil {
			return err
		}
		defer end()
		bs, err := t.batches(ctx, ctl)
		if err != nil {
			return err
		}
		if bs.Table().Batch == "" {
			return usageErrorf("table %q has no batch_id column; name another table with -table, or add the column with settle migrate or the SQL from settle init -tables queue@VERSION,batch", t.table.Name)
		}
		switch err = do(ctx, bs, r); {
		case errors.Is(err, batch.ErrNoTable):
			return usageErrorf("table %q: %w; create it with settle migrate or the SQL from settle init -tables batch", t.table.Name, batch.ErrNoTable)
		case errors.Is(err, batch.ErrNotFound):
			return fmt.Errorf("%w; it may have been purged; settle batches list prints the IDs", err)
		}
		return err
	}
}

// batches returns the batches of the queue table.
func (t *sqlBackend) batches(ctx context.Context, ctl *control.Control) (*batch.Batches, error) {
	q, err := t.queue(ctx, t.table.Name) // any queue of the table
	if err != nil {
		return nil, err
	}
	return batch.New(q, batch.Options{Control: ctl}), nil
}

// batchesList is `settle batches list`.
func (s *shell) batchesList(ctx context.Context, bs *batch.Batches, r batchRequest) error {
	state := batch.State(strings.ToLower(r.state))
	if state != "" && !slices.Contains(batch.States(), state) {
		return usageErrorf("invalid -state %q; use one of %v", r.state, batch.States())
	}
	page, next, err := bs.List(ctx, batch.Query{State: state, Parent: r.parent, After: r.after, Limit: r.limit})
	var rows []table.Row
	for _, b := range page {
		if s.json {
			err = cmp.Or(err, s.printJSON(b))
			continue
		}
		rows = append(rows, table.Row{
			b.ID, line(b.Name, narrow), b.State, b.Total, b.Pending, b.Succeeded, b.Failures(), nonZero(b.Unknown), formatTime(b.Created), formatTime(b.Finished), b.Parent,
		})
	}
	if len(rows) > 0 {
		s.print(table.Row{"id", "name", "state", "total", "pending", "succeeded", "failures", "unknown", "created", "finished", "parent"}, rows)
	} else if err == nil && !s.json {
		s.note("no matching batches")
	}
	if next != "" {
		s.note("\nfor the next page, add -after %s", shellQuote(next))
	}
	return err
}

// batchesClose is `settle batches close`.
func (s *shell) batchesClose(ctx context.Context, bs *batch.Batches, r batchRequest) error {
	b, err := bs.Batch(r.id).Status(ctx)
	if err != nil {
		return err
	}
	object := fmt.Sprintf("batch %s with %s (%d pending)", b.ID, count(b.Total, "member", "members"), b.Pending)
	result := object + " closed"
	switch {
	case b.State != batch.Open:
		result = fmt.Sprintf("nothing was changed: batch %s is not open; its state is %s", b.ID, b.State)
	case s.dryRun:
		result = "dry run: " + object + " would be closed"
	default:
		if err := s.confirm("close " + object + ", and run its completion jobs even if members are missing?"); err != nil {
			return err
		}
		if err := bs.Batch(r.id).Close(ctx); err != nil {
			return err
		}
	}
	if s.json {
		return s.printJSON(map[string]any{"id": b.ID, "was_open": b.State == batch.Open, "pending": b.Pending, "dry_run": s.dryRun})
	}
	_, err = fmt.Fprintln(s.out, result)
	return err
}

// batchesCancel is `settle batches cancel`.
func (s *shell) batchesCancel(ctx context.Context, bs *batch.Batches, r batchRequest) error {
	b, err := bs.Batch(r.id).Status(ctx)
	if err == nil && !b.Finished.IsZero() && b.State != batch.Cancelled {
		err = fmt.Errorf("nothing was changed: %w: its state is %s", batch.ErrFinished, b.State)
	}
	if err != nil {
		return err
	}
	object := fmt.Sprintf("batch %s with %s", b.ID, count(b.Pending, "pending member", "pending members"))
	done := "dry run: %s would be cancelled\n"
	if !s.dryRun {
		if err := s.confirm("permanently cancel " + object + "?"); err != nil {
			return err
		}
		if err := bs.Batch(r.id).Cancel(ctx); err != nil {
			return explainIncompleteCancel(ctx, bs.Batch(r.id), b.Pending, err)
		}
		done = "%s cancelled\n"
	}
	if s.json {
		return s.printJSON(map[string]any{"id": b.ID, "pending": b.Pending, "dry_run": s.dryRun})
	}
	_, err = fmt.Fprintf(s.out, done, object)
	return err
}

// explainIncompleteCancel adds to the error of a cancellation how far it got. pending is the number of
// members that were pending before it.
func explainIncompleteCancel(ctx context.Context, b *batch.Batch, pending int, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	now, unread := b.Status(ctx)
	if unread != nil || now.State != batch.Cancelling {
		return err
	}
	return fmt.Errorf("%w; the batch is being cancelled, and %d of %d pending members have ended; run the command again, or let the batch service cancel the rest",
		err, max(pending-now.Pending, 0), pending)
}

// batchAttention returns the stalled batches of the queue table, if it has batches.
func (t *sqlBackend) batchAttention(ctx context.Context, ctl *control.Control) (all []control.Attention, err error) {
	bs, err := t.batches(ctx, ctl)
	if err != nil || bs.Table().Batch == "" {
		return nil, err
	}
	return triage.Batches(ctx, bs)
}

// uiBatches returns the batches of the queue table if it has their tables.
func uiBatches(ctx context.Context, t *sqlBackend, ctl *control.Control, skip func(format string, args ...any)) []*batch.Batches {
	bs, err := t.batches(ctx, ctl)
	if err != nil || bs.Table().Batch == "" {
		return nil
	}
	if _, _, err := bs.List(ctx, batch.Query{State: batch.Succeeded, Limit: 1}); err != nil {
		if !errors.Is(err, batch.ErrNoTable) {
			skip("the batches of table %q are not shown: %v", t.table.Name, err)
		}
		return nil
	}
	return []*batch.Batches{bs}
}
