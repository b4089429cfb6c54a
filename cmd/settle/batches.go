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

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq/batch"
)

// This file lists, shows and cancels the job batches of a queue table.

func (s *shell) batchesCommand() *cli.Command {
	paging := func(objects string, more ...cli.Flag) []cli.Flag {
		return append(more,
			&cli.IntFlag{Name: "limit", Aliases: []string{"n"}, Value: 20, Usage: "list at most `N` " + objects + ", up to 1000"},
			&cli.StringFlag{Name: "after", Usage: "continue at the `POSITION` that the previous page printed"})
	}
	return s.command("batches", "list, show and cancel job batches", "", s.group, nil,
		s.command("list", "list batches with their progress, newest first", "", s.withBatches(s.batchesList), paging("batches",
			&cli.StringFlag{Name: "state", Usage: fmt.Sprintf("select the batches in `STATE`, one of %v", batch.States())},
			&cli.StringFlag{Name: "parent", Usage: "select the children of the batch `ID`"})),
		s.command("show", "print one batch with its counts and failed members", "ID", s.withBatches(s.batchesShow), paging("failed members")),
		s.command("cancel", "cancel a batch and its remaining members, after confirmation", "ID", s.withBatches(s.batchesCancel), []cli.Flag{dryRunFlag(), yesFlag()}))
}

// withBatches returns an action that calls do with the batches of the queue table. id is the
// command's argument, if it takes one.
func (s *shell) withBatches(do func(ctx context.Context, cmd *cli.Command, bs *batch.Batches, id string) error) cli.ActionFunc {
	return func(ctx context.Context, cmd *cli.Command) error {
		if cmd.ArgsUsage != "" {
			if _, err := arguments(cmd, "ID"); err != nil {
				return err
			}
		} else if cmd.NArg() > 0 {
			return cmp.Or(misplacedURL(cmd.Args().Slice()...), usageErrorf("unexpected argument %q; name the queue table with -table", cmd.Args().First()))
		}
		if n := cmd.Int("limit"); cmd.IsSet("limit") && (n < 1 || n > 1000) {
			return usageErrorf("invalid -limit %d; use 1 to 1000", n)
		}
		t, err := s.openDatabase(cmd, "batches exist only in queue tables")
		if err != nil {
			return err
		}
		defer t.close()
		if _, err := t.browser(ctx); err != nil {
			return err
		}
		bs, err := t.batches(ctx)
		if err != nil {
			return err
		}
		if bs.Table().Batch == "" {
			return usageErrorf("table %q has no batch_id column; name another table with -table, or migrate it with the SQL from settle init -tables queue@VERSION,batch", t.table.Name)
		}
		switch err = do(ctx, cmd, bs, cmd.Args().First()); {
		case errors.Is(err, batch.ErrNoTable):
			return usageErrorf("table %q: %w; create it with the SQL from settle init -tables batch", t.table.Name, batch.ErrNoTable)
		case errors.Is(err, batch.ErrNotFound):
			return fmt.Errorf("%w; it may have been purged; settle batches list prints the IDs", err)
		}
		return err
	}
}

// batches returns the batches of the queue table.
func (t *sqlBackend) batches(ctx context.Context) (*batch.Batches, error) {
	q, err := t.queue(ctx, t.table.Name) // any queue of the table
	if err != nil {
		return nil, err
	}
	return batch.New(q, batch.Options{}), nil
}

// batchesList is `settle batches list`.
func (s *shell) batchesList(ctx context.Context, cmd *cli.Command, bs *batch.Batches, _ string) error {
	state := batch.State(strings.ToLower(cmd.String("state")))
	if state != "" && !slices.Contains(batch.States(), state) {
		return usageErrorf("invalid -state %q; use one of %v", cmd.String("state"), batch.States())
	}
	page, next, err := bs.List(ctx, batch.Query{State: state, Parent: cmd.String("parent"), After: cmd.String("after"), Limit: cmd.Int("limit")})
	var rows []table.Row
	for _, b := range page {
		if cmd.Bool("json") {
			err = cmp.Or(err, s.printJSON(b))
			continue
		}
		rows = append(rows, table.Row{
			b.ID, line(b.Name, narrow), b.State, b.Total, b.Pending, b.Succeeded, b.Failures(), nonZero(b.Unknown), formatTime(b.Created), formatTime(b.Finished), b.Parent,
		})
	}
	if len(rows) > 0 {
		s.print(table.Row{"id", "name", "state", "total", "pending", "succeeded", "failures", "unknown", "created", "finished", "parent"}, rows)
	} else if err == nil && !cmd.Bool("json") {
		s.note("no matching batches")
	}
	if next != "" {
		s.note("\nfor the next page, add -after %s", next)
	}
	return err
}

// batchesShow is `settle batches show`.
func (s *shell) batchesShow(ctx context.Context, cmd *cli.Command, bs *batch.Batches, id string) error {
	b, err := bs.Batch(id).Status(ctx)
	if err != nil {
		return err
	}
	failed, next, err := bs.Batch(id).Failed(ctx, cmd.String("after"), cmd.Int("limit"))
	if err != nil {
		return err
	}
	members := []any{}
	rows := []table.Row{}
	for _, m := range failed {
		out := letterOf(&deadletter.Letter{Message: m.Message, Cause: m.Cause, Attempts: m.Attempts})
		members = append(members, map[string]any{"job": m.ID, "queue": m.Group, "ending": m.Final, "message": out})
		rows = append(rows, table.Row{line(m.ID, narrow), line(m.Group, narrow), m.Final, line(m.Message.Type, narrow), line(m.Cause, narrow), preview(m.Message.Body, len(m.Message.Body))})
	}
	if cmd.Bool("json") {
		return s.printJSON(struct {
			batch.Status
			Failed []any  `json:"failed"`
			Next   string `json:"next,omitempty"`
		}{b, members, next})
	}
	for _, field := range [][2]string{
		{"id", b.ID},
		{"name", b.Name},
		{"parent", b.Parent},
		{"state", string(b.State)},
		{"created", formatTime(b.Created)},
		{"finished", formatTime(b.Finished)},
		{"progress", fmt.Sprintf("%d of %d ended", b.Total-b.Pending, b.Total)},
		{"succeeded", nonZero(b.Succeeded)},
		{"dead", nonZero(b.Dead)},
		{"dropped", nonZero(b.Dropped)},
		{"expired", nonZero(b.Expired)},
		{"cancelled", nonZero(b.Cancelled)},
		{"failed children", nonZero(b.FailedChildren)},
		{"unknown", nonZero(b.Unknown)},
	} {
		if field[1] != "" {
			fmt.Fprintf(s.out, "%-16s %s\n", field[0], line(field[1], 4*wide))
		}
	}
	if len(rows) > 0 {
		fmt.Fprintln(s.out)
		s.print(table.Row{"failed job", "queue", "ending", "type", "last error", "body"}, rows)
	}
	if next != "" {
		s.note("\nfor more failed members, add -after %s", shellQuote(next))
	}
	if b.State == batch.Open {
		s.note("\nthe batch is open: it cannot finish until its creator calls Batch.Close, or it is cancelled")
	} else if b.Finished.IsZero() && b.Pending == 0 {
		s.note("\nno member is pending; if the batch does not finish, check that a process runs the batch service: rt.Add(batches)")
	}
	return nil
}

// batchesCancel is `settle batches cancel`.
func (s *shell) batchesCancel(ctx context.Context, cmd *cli.Command, bs *batch.Batches, id string) error {
	b, err := bs.Batch(id).Status(ctx)
	if err == nil && !b.Finished.IsZero() && b.State != batch.Cancelled {
		err = fmt.Errorf("nothing was changed: %w: its state is %s", batch.ErrFinished, b.State)
	}
	if err != nil {
		return err
	}
	object := fmt.Sprintf("batch %s with %s", b.ID, count(b.Pending, "pending member", "pending members"))
	done := "dry run: %s would be cancelled\n"
	if !cmd.Bool("dry-run") {
		if err := s.confirm(cmd, "permanently cancel "+object+"?"); err != nil {
			return err
		}
		if err := bs.Batch(id).Cancel(ctx); err != nil {
			return explainIncompleteCancel(ctx, bs.Batch(id), b.Pending, err)
		}
		done = "%s cancelled\n"
	}
	if cmd.Bool("json") {
		return s.printJSON(map[string]any{"id": b.ID, "pending": b.Pending, "dry_run": cmd.Bool("dry-run")})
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

// uiBatches returns the batches of the queue table if it has their tables.
func (s *shell) uiBatches(ctx context.Context, t *sqlBackend) []*batch.Batches {
	bs, err := t.batches(ctx)
	if err != nil || bs.Table().Batch == "" {
		return nil
	}
	if _, _, err := bs.List(ctx, batch.Query{State: batch.Succeeded, Limit: 1}); err != nil {
		if !errors.Is(err, batch.ErrNoTable) {
			s.note("warning: the batches of table %q are not shown: %v", t.table.Name, err)
		}
		return nil
	}
	return []*batch.Batches{bs}
}
