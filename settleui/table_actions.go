package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

// This file confirms and applies an action across the queues of a table. It changes one queue after the
// other, as that queue's own page would.

// selectInTable selects the ticked jobs or dead letters, or all that match.
func (h *handler) selectInTable(ctx context.Context, q queue, at address, c *confirmation) error {
	members := h.membersOf(ctx, q)
	filter, err := members.filter(at)
	if err != nil {
		return err
	}
	filter.IDs = at.Picks
	filter.Changes = true
	page, parts, err := selectionOf(ctx, q.wholeAt(at), filter)
	if err != nil {
		return explainTableError(ctx, err)
	}
	if len(page.Jobs) < len(at.Picks) && len(page.Skipped) == 0 {
		c.Note = fmt.Sprintf("Jobs that are no longer %s were left out.", at.State)
	}
	c.omissions = members.omitting(page.Skipped)
	c.TimeTitle = tableTimeTitle(at.State)
	c.Rows = h.tableRows(ctx, members, at, page.Jobs[:min(len(page.Jobs), max(sampleSize, len(at.Picks)))])
	c.shares = make(map[string]int)
	var latest time.Time
	for _, j := range page.Jobs {
		c.add(j.ID, j.Cause)
		c.shares[members.nameOf(j.Queue, j.Group)]++
		if j.Due.After(latest) {
			latest = j.Due
		}
	}
	c.more = page.Next != ""
	if at.isDead() {
		c.failed = latest
	}
	if parts != nil {
		c.countInTable(members, page.AsOf, parts)
	}
	return nil
}

// selectionOf returns the first maxPicks jobs that match. If there are more, parts has them all, unless
// selecting takes too long.
func selectionOf(ctx context.Context, table tablejobs.Reader, filter tablejobs.Filter) (page tablejobs.Page, parts []tablejobs.Part, err error) {
	page, err = table.Page(ctx, filter, "", maxPicks, previewSize)
	if err != nil || page.Next == "" || page.AsOf == "" {
		return page, nil, err
	}
	filter.AsOf = page.AsOf
	parts, _, err = table.Select(ctx, filter)
	switch {
	case err != nil && ctx.Err() != nil:
		return page, nil, nil
	case err != nil, sizeOf(parts) > maxPicks:
		return page, parts, err
	}
	// The page had stopped early. A count would let other jobs take the places of these few.
	filter.IDs = nil
	for _, part := range parts {
		filter.IDs = append(filter.IDs, part.IDs...)
	}
	if len(filter.IDs) == 0 {
		return tablejobs.Page{Skipped: page.Skipped}, nil, nil
	}
	page, err = table.Page(ctx, filter, "", maxPicks, previewSize)
	return page, nil, err
}

// nameOf returns the name that a confirmation gives to jobs of a queue in a group. A dead-letter group
// that several queues share has its own name.
func (m tableMembers) nameOf(queue, group string) string {
	if len(m.groups.Owners[group]) > 1 {
		return group
	}
	return queue
}

// countInTable confirms a selection of more than maxPicks by its count and its groups, and excludes later
// arrivals.
func (c *confirmation) countInTable(members tableMembers, asOf string, parts []tablejobs.Part) {
	c.before = asOf
	c.total = sizeOf(parts)
	clear(c.shares)
	for _, part := range parts {
		c.shares[members.nameOf(part.Queue, part.Group)] += len(part.IDs)
		c.Hidden = append(c.Hidden, figure{"group", part.Group})
		if part.Latest.After(c.failed) {
			c.failed = part.Latest
		}
	}
}

func sizeOf(parts []tablejobs.Part) (n int) {
	for _, part := range parts {
		n += len(part.IDs)
	}
	return n
}

// partTask changes the selected jobs of one queue.
type partTask func(ctx context.Context, part tablejobs.Part, update func(tally)) error

// tableTask is like [jobTask] for the jobs or dead letters of all queues.
func (h *handler) tableTask(r *http.Request, q queue, at address, a *action) (task, error) {
	members := h.membersOf(r.Context(), q)
	filter, err := members.filter(at)
	if err != nil {
		return nil, err
	}
	selected, err := readSelection(r)
	if err != nil {
		return nil, err
	}
	filter.IDs = slices.Compact(slices.Sorted(slices.Values(selected.ids)))
	filter.AsOf = selected.asOf
	filter.Changes = true
	failedBefore, err := formTime(r, "failed-before")
	if err != nil {
		return nil, err
	}
	if !failedBefore.IsZero() && (filter.Until.IsZero() || failedBefore.Before(filter.Until)) {
		filter.Until = failedBefore
	}
	change := h.changeLettersOf(members, a, filter.Until)
	if !at.isDead() {
		c, err := readJobChange(r, at, a)
		if err != nil {
			return nil, err
		}
		change = func(ctx context.Context, part tablejobs.Part, update func(tally)) error {
			jobs := members.queue(part.Queue, part.Group).jobs
			if at.Due {
				jobs = triage.WithDue(jobs, q.jobs)
			}
			return changeJobs(ctx, jobs, part.IDs, c, update)
		}
	}
	groups := r.PostForm["group"] // only a confirmation by count has them
	return func(ctx context.Context, update func(tally)) error {
		parts, _, err := q.wholeAt(at).Select(ctx, filter)
		if err != nil {
			return err
		}
		if len(filter.IDs) == 0 {
			if err := selected.checkCount(sizeOf(parts)); err != nil {
				return err
			}
		}
		parts = slices.DeleteFunc(parts, func(p tablejobs.Part) bool { return groups != nil && !slices.Contains(groups, p.Group) })
		return changeParts(ctx, parts, max(len(filter.IDs)-sizeOf(parts), 0), change, update)
	}, nil
}

var errNotListed = errors.New("the job had changed its state or was gone")

// changeParts changes one queue after the other, until one fails. missing is the number of confirmed jobs
// that no longer match.
func changeParts(ctx context.Context, parts []tablejobs.Part, missing int, change partTask, update func(tally)) error {
	sum := tally{total: sizeOf(parts) + missing, refused: missing, reasons: slices.Repeat([]error{errNotListed}, missing)}
	update(sum)
	for _, part := range parts {
		for ids := range slices.Chunk(part.IDs, maxPicks) { // a filter of dead letters is slow with more
			part.IDs = ids
			before := sum
			err := change(ctx, part, func(t tally) {
				sum.done = before.done + t.done
				sum.refused = before.refused + t.refused
				if len(before.reasons) < maxPicks {
					sum.reasons = slices.Concat(before.reasons, t.reasons)
				}
				update(sum)
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// changeLettersOf returns the task that redrives or deletes the dead letters of one group.
func (h *handler) changeLettersOf(m tableMembers, a *action, until time.Time) partTask {
	return func(ctx context.Context, part tablejobs.Part, update func(tally)) error {
		q := m.queue(part.Queue, part.Group)
		if part.Queue == part.Group || len(m.groups.Owners[part.Group]) > 1 { // only a row can name its queue
			q = groupQueue(m.table.jobs, triage.Group{TableQueue: sqlq.TableQueue{Name: part.Group, DeadLetter: part.Group}, Kind: tablejobs.KindDead})
		}
		dead, err := h.deadLetters(q)
		if err != nil {
			return err
		}
		return changeLetters(ctx, dead, deadletter.Filter{IDs: part.IDs, Until: until}, a, update)
	}
}
