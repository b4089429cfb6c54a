package batch

import (
	"context"
	"encoding/json"
	"time"

	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// maxFailure is the length in bytes at which a stored error is cut.
const maxFailure = 1000

// notes is what the counts column holds until the batch finishes.
type notes struct {
	StallAfter time.Duration `json:"stall_after,omitempty"`
	Failure    string        `json:"failure,omitempty"` // of the last attempt to finish the batch
}

// value returns the notes as the column stores them.
func (n notes) value() any {
	if n == (notes{}) {
		return nil
	}
	text, _ := json.Marshal(n)
	return string(text)
}

var noteTask = outage.Task{Name: "storing why a batch cannot finish", Effect: "tools do not show the cause"}

// noteFailure stores why a batch could not finish, for tools in other processes.
func (s *store) noteFailure(ctx context.Context, id string, failure error) error {
	ctx, cancel := context.WithTimeout(ctx, maxRest)
	defer cancel()
	text := display.Cut(failure.Error(), maxFailure)
	r, err := s.row(ctx, id)
	if err != nil || r.notes.Failure == text {
		return err
	}
	r.notes.Failure = text
	// COALESCE keeps MySQL from locking a range of the index of finish times.
	update := "UPDATE " + s.batches + " SET counts = :notes WHERE id = :id AND COALESCE(finished_at, 0) = 0"
	_, err = s.side.Write(ctx, update, schema.Args{"id": id, "notes": r.notes.value()})
	return err
}
