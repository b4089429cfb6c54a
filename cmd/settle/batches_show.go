package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq/batch"
)

// This file prints one batch and its members.

// shownPending is the number of pending members that `settle batches show` lists.
const shownPending = 5

// batchesShow is `settle batches show`.
func (s *shell) batchesShow(ctx context.Context, bs *batch.Batches, r batchRequest) error {
	b := bs.Batch(r.id)
	st, err := b.Status(ctx)
	if err != nil {
		return err
	}
	pending, morePending, err := b.Members(ctx, batch.MemberQuery{State: batch.MemberPending, Limit: shownPending})
	if err != nil {
		return err
	}
	failed, next, err := b.Members(ctx, batch.MemberQuery{State: batch.MemberFailed, After: r.after, Limit: r.limit})
	if err != nil {
		return err
	}
	stall, err := b.Stalled(ctx)
	if err != nil {
		return err
	}
	parent, err := b.ParentJob(ctx)
	if err != nil {
		return err
	}
	if s.json {
		return s.printJSON(struct {
			batch.Status
			Failed    []any        `json:"failed"`
			Next      string       `json:"next,omitempty"`
			Pending   []any        `json:"pending,omitempty"`
			Stall     *batch.Stall `json:"stall,omitempty"`
			ParentJob string       `json:"parent_job,omitempty"`
		}{st, membersJSON(failed), next, membersJSON(pending), stall, parent})
	}
	s.printBatch(&st, parent, cmp.Or(stall, new(batch.Stall)))
	if len(pending) > 0 {
		fmt.Fprintln(s.out)
		s.printMembers("pending job", pending)
	}
	if morePending != "" {
		s.note("\nfor all pending members, run: settle%s batches members -state pending%s", s.repeatedFlags(), operands(st.ID))
	}
	if len(failed) > 0 {
		fmt.Fprintln(s.out)
		s.printMembers("failed job", failed)
	}
	if !st.Finished.IsZero() && next == "" && r.after == "" && len(failed) < st.Failures()-st.FailedChildren {
		s.note("\nthe counts are from the finish; some failed members have since been redriven or deleted")
	}
	if next != "" {
		s.note("\nfor more failed members, add -after %s", shellQuote(next))
	}
	if st.State == batch.Open {
		s.note("\nthe batch is open: it cannot finish until its creator calls Batch.Close, or you run: settle%s batches close%s", s.repeatedFlags(), operands(st.ID))
	} else if st.Finished.IsZero() && st.Pending == 0 && stall == nil {
		s.note("\nno member is pending; if the batch does not finish, check that a process runs the batch service: rt.Add(batches)")
	}
	return nil
}

func (s *shell) printBatch(b *batch.Status, parentJob string, stall *batch.Stall) {
	for _, field := range [][2]string{
		{"id", b.ID},
		{"name", b.Name},
		{"parent", b.Parent},
		{"parent job", parentJob},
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
		{"last progress", formatTime(stall.Since)},
		{"stalled", stall.Text},
		{"last error", stall.Err},
	} {
		if field[1] != "" {
			fmt.Fprintf(s.out, "%-16s %s\n", field[0], line(field[1], 4*wide))
		}
	}
}

// batchesMembers is `settle batches members`.
func (s *shell) batchesMembers(ctx context.Context, bs *batch.Batches, r batchRequest) error {
	state := batch.MemberState(strings.ToLower(r.state))
	if state != "" && !slices.Contains(batch.MemberStates(), state) {
		return usageErrorf("invalid -state %q; use one of %v", r.state, batch.MemberStates())
	}
	page, next, err := bs.Batch(r.id).Members(ctx, batch.MemberQuery{State: state, After: r.after, Limit: r.limit})
	switch {
	case err != nil:
		return err
	case s.json:
		for _, m := range membersJSON(page) {
			err = cmp.Or(err, s.printJSON(m))
		}
	case len(page) == 0:
		s.note("no matching members; for child batches, run: settle%s batches list -parent %s", s.repeatedFlags(), shellQuote(r.id))
	default:
		s.printMembers("job", page)
	}
	if next != "" {
		s.note("\nfor the next page, add -after %s", shellQuote(next))
	}
	return err
}

func (s *shell) printMembers(heading string, members []batch.Member) {
	var rows []table.Row
	for _, m := range members {
		rows = append(rows, table.Row{
			line(m.ID, narrow), shownName(m.Group), cmp.Or(string(m.Final), string(m.Status)), line(m.Message.Type, narrow),
			m.Attempts, line(m.Cause, causeWidth), preview(m.Message.Body, len(m.Message.Body)),
		})
	}
	s.print(table.Row{heading, "queue", "state", "type", "attempts", "last error", "body"}, rows)
}

func membersJSON(members []batch.Member) []any {
	all := make([]any, len(members))
	for i, m := range members {
		message := letterOf(&deadletter.Letter{Message: m.Message, Cause: m.Cause, Attempts: m.Attempts})
		all[i] = map[string]any{"job": m.ID, "queue": m.Group, "state": m.Status, "ending": m.Final, "message": message}
	}
	return all
}
