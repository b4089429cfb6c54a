package settleui

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

// This file has the pages of job batches. In their addresses, Queue names the job table, ID one
// batch, and Key the parent whose children are listed. State selects batches, or with ID members.

const batchesShown = 25 // per page; each unfinished batch costs a count

// batchRow is a batch in a list, or on its own page.
type batchRow struct {
	batch.Status
	Address string
	Stall   *batch.Stall // nil unless it is stalled
}

// newBatchRow checks whether the batch is stalled. With an error, the row lacks only that.
func (h *handler) newBatchRow(ctx context.Context, bs *batch.Batches, st batch.Status) (row batchRow, err error) {
	row = batchRow{Status: st, Address: address{View: "batches", Queue: batchTable(bs), ID: st.ID}.String()}
	if st.Finished.IsZero() {
		row.Stall, err = bs.Batch(st.ID).Stalled(ctx)
	}
	if s := row.Stall; s != nil {
		s.Text = escapeBidi(h.sees.stallText(s.Text))
		s.Err = escapeBidi(h.sees.cause(s.Err))
	}
	return row, err
}

// Ended returns the number of members that have ended.
func (b batchRow) Ended() int { return b.Total - b.Pending }

// batchLink is a tab of a list of batches or members.
type batchLink struct {
	Text, Address string
	Current       bool
}

func batchTable(bs *batch.Batches) string {
	return strings.TrimPrefix(bs.Table().Schema+"."+bs.Table().Name, ".")
}

// hasQueue reports whether a queue is in the job table of bs.
func hasQueue(bs *batch.Batches, q queue) bool {
	return q.jobs != nil && q.jobs.Table().Schema == bs.Table().Schema && q.jobs.Table().Name == bs.Table().Name
}

// batchFact names a batch on the page of a job. Address is empty if the batch has no page.
type batchFact struct{ Name, ID, Address string }

// batchFacts returns the batch that a job is a member of, and the batch that it completes.
func (h *handler) batchFacts(q queue, j *sqlq.Job) (all []batchFact) {
	completed, _ := batch.Finished(&settle.Delivery{Headers: j.Message.Headers})
	table := slices.IndexFunc(h.options.Batches, func(bs *batch.Batches) bool { return hasQueue(bs, q) })
	for _, f := range []batchFact{{Name: "Batch", ID: j.Batch}, {Name: "Completes batch", ID: completed.ID}} {
		if f.ID == "" {
			continue
		}
		f.ID = cut(f.ID, excerptSize)
		if table >= 0 {
			f.Address = address{View: "batches", Queue: batchTable(h.options.Batches[table]), ID: f.ID}.String()
		}
		all = append(all, f)
	}
	return all
}

// findBatches returns the batches of the table that the address names. Without a name, it uses the
// table that has the batch, or else the first.
func (h *handler) findBatches(ctx context.Context, at address) (*batch.Batches, error) {
	if at.Queue == "" && at.ID != "" && len(h.options.Batches) > 1 {
		for _, bs := range h.options.Batches[1:] {
			if _, err := bs.Batch(at.ID).Status(ctx); err == nil {
				return bs, nil
			}
		}
	}
	i := slices.IndexFunc(h.options.Batches, func(bs *batch.Batches) bool { return at.Queue == "" || batchTable(bs) == at.Queue })
	if i < 0 {
		return nil, fmt.Errorf("%w: table %q is not in settleui.Options.Batches", batch.ErrNotFound, cut(at.Queue, excerptSize))
	}
	return h.options.Batches[i], nil
}

func (h *handler) showBatches(w http.ResponseWriter, r *http.Request, at address) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	bs, err := h.findBatches(ctx, at)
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
		StallErr       error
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
		row, err := h.newBatchRow(r.Context(), bs, st)
		view.Rows = append(view.Rows, row)
		view.StallErr = cmp.Or(view.StallErr, err)
	}
	list.State = at.State
	list.After = next
	if next != "" {
		view.Next = list.String()
	}
	h.render(w, http.StatusOK, "batches", view)
	return nil
}
