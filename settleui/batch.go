package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

// This file has the page of one batch, and its actions.

// overviewMembers is the length of the list of pending members when no state is selected.
const overviewMembers = 10

// batchPage is the page of one batch.
type batchPage struct {
	frame
	batchRow
	StalledJob         string    // the address of Stall.Job, or empty
	ParentJob          pageLink  // zero unless the batch holds child jobs
	Completions        []section // the completion jobs; one in a queue that is not shown has no address
	States             []batchLink
	Lists              []memberList
	Back, Up, Children string
}

// memberList is a page of the members in one state.
type memberList struct {
	Title, Next string
	Rows        []memberRow
}

type memberRow struct {
	row
	Status   string
	Attempts int
	Due      time.Time // zero unless the member is waiting
}

func (h *handler) showBatch(w http.ResponseWriter, r *http.Request, bs *batch.Batches, at address) error {
	if at.State != "" && !slices.Contains(batch.MemberStates(), batch.MemberState(at.State)) {
		return inputError{fmt.Errorf("unknown state %q; a member is one of %v", cut(at.State, excerptSize), batch.MemberStates())}
	}
	ctx := r.Context()
	b := bs.Batch(at.ID)
	st, err := b.Status(ctx)
	if err != nil {
		return err
	}
	to := func(a address) string {
		a.View = at.View
		a.Queue = batchTable(bs)
		return a.String()
	}
	view := batchPage{
		frame: h.frame("Batch", r), Back: to(address{}), Up: to(address{ID: st.Parent}), Children: to(address{Key: st.ID}),
	}
	for _, state := range append([]batch.MemberState{""}, batch.MemberStates()...) {
		name := string(state)
		view.States = append(view.States, batchLink{title(cmp.Or(name, "summary")), to(address{ID: st.ID, State: name}), name == at.State})
	}
	queues, _, _ := h.queues(ctx) // a member of a queue that is not shown gets no link
	if view.batchRow, err = h.newBatchRow(ctx, bs, st); err != nil {
		return err
	}
	if s := view.Stall; s != nil {
		view.StalledJob = memberAddress(queueOfGroup(queues, bs.Table(), s.Queue), s.Job)
	}
	if i := slices.IndexFunc(queues, func(q queue) bool { return hasQueue(bs, q) }); i >= 0 {
		parent, err := jobtree.Reader{Jobs: queues[i].jobs, Batches: bs}.ParentOf(ctx, st.ID)
		if err != nil {
			return err
		}
		view.ParentJob = parentLink(queues, bs.Table(), parent)
	}
	completions, err := b.CompletionJobs(ctx)
	if err != nil {
		return err
	}
	for _, job := range completions {
		text := cut(cmp.Or(job.Message.Type, "job")+" #"+job.ID, excerptSize)
		view.Completions = append(view.Completions, section{Text: text, Address: memberAddress(queueOfGroup(queues, bs.Table(), job.Group), job.ID)})
	}

	lists := []batch.MemberQuery{{State: cmp.Or(batch.MemberState(at.State), batch.MemberFailed), After: at.After, Limit: listSize}}
	if at.State == "" && st.Pending > 0 {
		lists = slices.Insert(lists, 0, batch.MemberQuery{State: batch.MemberPending, Limit: overviewMembers})
	}
	limits := h.attemptLimits(ctx)
	for _, q := range lists {
		members, next, err := b.Members(ctx, q)
		if err != nil {
			return err
		}
		list := memberList{Title: title(string(q.State))}
		if next != "" {
			list.Next = to(address{ID: st.ID, State: string(q.State), After: next})
		}
		for _, m := range members {
			in := queueOfGroup(queues, bs.Table(), m.Group)
			row := h.sees.newMemberRow(&m, memberAddress(in, m.ID))
			row.Limit = limits.of(in, m.Message.Type)
			list.Rows = append(list.Rows, row)
		}
		view.Lists = append(view.Lists, list)
	}
	h.render(w, http.StatusOK, "batch", view)
	return nil
}

func (v visibility) newMemberRow(m *batch.Member, link string) memberRow {
	r := memberRow{row: v.in(m.Group).newRow(address{}, &m.Message, m.Cause), Attempts: m.Attempts}
	r.Queue = cut(m.Group, excerptSize)
	r.Name = cut(m.ID, excerptSize)
	r.Address = link
	r.Status = cmp.Or(string(m.Final), string(m.Status))
	if m.State == sqlq.StateReady || m.State == sqlq.StateDelayed {
		r.Due = jobtree.ChildTime(m)
	}
	return r
}

// queueOfGroup returns the queue whose pages show the jobs in a group of a table, or zero.
func queueOfGroup(queues []queue, table sqlq.Table, group string) queue {
	for _, q := range queues {
		isInTable := q.jobs != nil && q.jobs.Table().Schema == table.Schema && q.jobs.Table().Name == table.Name
		if isInTable && (q.jobs.Table().GroupValue == group || q.deadLetter == group) {
			return q
		}
	}
	return queue{}
}

// memberAddress returns the address of a member's page, or "" if it has none.
func memberAddress(q queue, id string) string {
	if q.Key == "" || id == "" {
		return ""
	}
	return address{Source: q.Key, Job: id}.String()
}

// changeBatch answers the POST of a batch's page. do is "close" or "cancel".
func (h *handler) changeBatch(w http.ResponseWriter, r *http.Request, at address, do string) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	bs, err := h.findBatches(ctx, at)
	if err != nil {
		h.fail(w, r, err)
		return
	}
	b := bs.Batch(at.ID)
	if do == "close" {
		err = h.logChange(r.Context(), b.Close(ctx), "batch closed from web UI", "table", batchTable(bs), "batch", at.ID)
	} else {
		err = h.logChange(r.Context(), cancelBatch(r.Context(), b), "batch cancelled from web UI", "table", batchTable(bs), "batch", at.ID)
	}
	if err != nil {
		h.fail(w, r, err)
		return
	}
	redirect(w, address{View: at.View, Queue: at.Queue, ID: at.ID}.String())
}

// cancelBatch returns nil once the cancellation has begun. The service cancels the rest of a large batch.
func cancelBatch(ctx context.Context, b *batch.Batch) error {
	call, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	err := b.Cancel(call)
	switch {
	case errors.Is(err, batch.ErrFinished):
		return inputError{err}
	case err != nil && call.Err() != nil:
		ctx, cancel := context.WithTimeout(ctx, listTimeout)
		defer cancel()
		if st, _ := b.Status(ctx); st.State == batch.Cancelling || st.State == batch.Cancelled {
			return nil
		}
	}
	return err
}
