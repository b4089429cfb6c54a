package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

// This file has the pages of job batches. In their addresses, Queue names the job table, ID one
// batch, and Key the parent whose children are listed.

const batchesShown = 25 // per page; each unfinished batch costs a count

// batchRow is a batch in a list, or on its own page.
type batchRow struct {
	batch.Status
	Address string
}

// Ended returns the number of members that have ended.
func (b batchRow) Ended() int { return b.Total - b.Pending }

// batchLink is a tab of the list of batches.
type batchLink struct {
	Text, Address string
	Current       bool
}

func batchTable(bs *batch.Batches) string {
	return strings.TrimPrefix(bs.Table().Schema+"."+bs.Table().Name, ".")
}

// findBatches returns the batches of the table that the address names, or of the first table.
func (h *handler) findBatches(at address) (*batch.Batches, error) {
	i := slices.IndexFunc(h.options.Batches, func(bs *batch.Batches) bool { return at.Queue == "" || batchTable(bs) == at.Queue })
	if i < 0 {
		return nil, fmt.Errorf("%w: table %q is not in settleui.Options.Batches", batch.ErrNotFound, cut(at.Queue, excerptSize))
	}
	return h.options.Batches[i], nil
}

func (h *handler) showBatches(w http.ResponseWriter, r *http.Request, at address) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	bs, err := h.findBatches(at)
	switch {
	case err != nil:
	case at.ID != "":
		err = h.showBatch(w, r.WithContext(ctx), bs, at)
	case at.State != "" && !slices.Contains(batch.States(), batch.State(at.State)):
		err = inputError{fmt.Errorf("unknown state %q; a batch is one of %v", cut(at.State, excerptSize), batch.States())}
	default:
		err = h.listBatches(w, r.WithContext(ctx), bs, at)
	}
	if err != nil {
		h.fail(w, r, err)
	}
}

func (h *handler) listBatches(w http.ResponseWriter, r *http.Request, bs *batch.Batches, at address) error {
	page, next, err := bs.List(r.Context(), batch.Query{State: batch.State(at.State), Parent: at.Key, After: at.After, Limit: batchesShown})
	if err != nil {
		return err
	}
	view := struct {
		frame
		Tables, States []batchLink
		Rows           []batchRow
		Parent, Next   string
	}{frame: h.frame("Batches", r), Parent: cut(at.Key, excerptSize)}
	for _, other := range h.options.Batches {
		view.Tables = append(view.Tables, batchLink{batchTable(other), address{View: at.View, Queue: batchTable(other)}.String(), other == bs})
	}
	list := address{View: at.View, Queue: batchTable(bs), Key: at.Key}
	for _, state := range append([]batch.State{""}, batch.States()...) {
		list.State = string(state)
		view.States = append(view.States, batchLink{title(cmp.Or(list.State, "all")), list.String(), list.State == at.State})
	}
	for _, st := range page {
		view.Rows = append(view.Rows, batchRow{st, address{View: at.View, Queue: list.Queue, ID: st.ID}.String()})
	}
	list.State = at.State
	list.After = next
	if next != "" {
		view.Next = list.String()
	}
	h.render(w, http.StatusOK, "batches", view)
	return nil
}

// failedMember is a row of a batch's failed members.
type failedMember struct {
	row
	Queue string
	Final sqlq.FinalState
}

func (h *handler) showBatch(w http.ResponseWriter, r *http.Request, bs *batch.Batches, at address) error {
	b := bs.Batch(at.ID)
	st, err := b.Status(r.Context())
	if err != nil {
		return err
	}
	failed, next, err := b.Failed(r.Context(), at.After, listSize)
	if err != nil {
		return err
	}
	to := func(a address) string {
		a.View = at.View
		a.Queue = batchTable(bs)
		return a.String()
	}
	view := struct {
		frame
		batchRow
		Failed                   []failedMember
		Back, Up, Children, Next string
	}{frame: h.frame("Batch", r), batchRow: batchRow{st, to(address{ID: st.ID})}, Back: to(address{}), Up: to(address{ID: st.Parent}), Children: to(address{Key: st.ID})}
	if next != "" {
		view.Next = to(address{ID: st.ID, After: next})
	}
	queues, _ := h.queues(r.Context()) // a member of a queue that is not shown gets no link
	for _, m := range failed {
		member := failedMember{newRow(address{}, &m.Message, m.Cause), cut(m.Group, excerptSize), m.Final}
		member.Name = cut(m.ID, excerptSize)
		for _, q := range queues {
			if q.jobs == nil || member.Address != "" {
				continue
			}
			if t := q.jobs.Table(); t.Schema == bs.Table().Schema && t.Name == bs.Table().Name && (t.GroupValue == m.Group || q.deadLetter == m.Group) {
				member.Address = address{Source: q.Key, Job: m.ID}.String()
			}
		}
		view.Failed = append(view.Failed, member)
	}
	h.render(w, http.StatusOK, "batch", view)
	return nil
}

// cancelBatch answers the POST of a batch's page.
func (h *handler) cancelBatch(w http.ResponseWriter, r *http.Request, at address) {
	bs, err := h.findBatches(at)
	if err != nil {
		h.fail(w, r, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	b := bs.Batch(at.ID)
	switch err = b.Cancel(ctx); {
	case errors.Is(err, batch.ErrFinished):
		err = inputError{err}
	case err != nil && ctx.Err() != nil: // the service cancels the rest of a large batch
		ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
		defer cancel()
		if st, _ := b.Status(ctx); st.State == batch.Cancelling || st.State == batch.Cancelled {
			err = nil
		}
	}
	if h.logChange(r.Context(), err, "batch cancelled from web UI", "table", batchTable(bs), "batch", at.ID) != nil {
		h.fail(w, r, err)
		return
	}
	redirect(w, address{View: at.View, Queue: at.Queue, ID: at.ID}.String())
}
