package settleui

import (
	"context"
	"fmt"
	"net/http"

	"github.com/settlemq/settle"
)

// waitingPreview is how many waiting records of each partition the list of all partitions shows.
const waitingPreview = 5

// partitionSource returns the queue's source, or the source that it wraps, if that has partitions.
func (q queue) partitionSource() settle.PartitionSource {
	source := q.source
	for {
		switch s := source.(type) {
		case settle.PartitionSource:
			return s
		case interface{ Unwrap() settle.Source }:
			source = s.Unwrap()
		default:
			return nil
		}
	}
}

// Partitions returns the address of the queue's partitions, or "" if it has none.
func (q queue) Partitions() string {
	if q.partitionSource() == nil {
		return ""
	}
	return address{Source: q.Key, View: "partitions"}.String()
}

// partitionRow is one partition on its page.
type partitionRow struct {
	settle.Partition
	Address string // of the page with all of its waiting records
	Shown   []settle.WaitingRecord
}

// showPartitions lists all partitions, or the one that at.ID names.
func (h *handler) showPartitions(w http.ResponseWriter, r *http.Request, q queue, at address) {
	source := q.partitionSource()
	if source == nil {
		h.refuse(w, r, http.StatusNotFound, "This queue does not report partitions.")
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	partitions, err := source.Partitions(ctx)
	if err != nil {
		h.fail(w, r, err)
		return
	}
	view := struct {
		frame
		Queue          queue
		Single         bool
		Rows           []partitionRow
		Shown, Waiting int
	}{frame: h.frame("Partitions", r), Queue: q, Single: at.ID != ""}
	for _, p := range partitions {
		id := fmt.Sprintf("%s:%d", p.Topic, p.Number)
		row := partitionRow{Partition: p, Address: address{Source: q.Key, View: at.View, ID: id}.String(), Shown: p.Waiting}
		if !view.Single {
			row.Shown = p.Waiting[:min(len(p.Waiting), waitingPreview)]
		} else if id != at.ID {
			continue
		}
		view.Rows = append(view.Rows, row)
		view.Shown += len(row.Shown)
		view.Waiting += len(p.Waiting)
	}
	if view.Single && view.Rows == nil {
		h.refuse(w, r, http.StatusNotFound, "This queue has no such partition.")
		return
	}
	h.render(w, http.StatusOK, "partitions", view)
}
