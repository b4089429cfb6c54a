package triage

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file judges an outbox by its tables alone, because its relay may not report.

// failingAfter is how long the oldest record must have been due before a failed send is a warning.
const failingAfter = 30 * time.Second

// OutboxItem is a problem of an outbox.
type OutboxItem struct {
	control.Attention
	Dead bool // it is about dead letters
}

// Outbox returns an item for records that are not sent, or else for dead letters, or nil. It takes 2 s
// if a record is late. A positive maxAge reports every record of that age, even if the outbox is draining.
func Outbox(ctx context.Context, box *outbox.Box, maxAge time.Duration) (*OutboxItem, error) {
	d, err := box.Depth(ctx)
	if err != nil {
		return nil, err
	}
	item := &OutboxItem{Attention: control.Attention{Kind: symptom.Service, Name: box.Name(), Severity: settle.SeverityWarning}}
	late := isOlder(d, cmp.Or(maxAge, symptom.DefaultAfter))
	if late || isOlder(d, failingAfter) {
		if item.Err, err = box.SendError(ctx); err != nil {
			return nil, err
		}
	}
	if late && maxAge == 0 && item.Err == "" {
		before := d
		ctxtime.Sleep(ctx, recheckAfter)
		if d, err = box.Depth(ctx); err != nil {
			return nil, err
		}
		late = standsStill(before, d) && count(d.InWork) == 0
	}
	if late {
		item.Severity = settle.SeverityUrgent
	}
	switch dead := count(d.Dead); {
	case item.Err != "":
		item.Text = fmt.Sprintf("The oldest record has been due for %v, and its last send failed.", d.Age.Round(time.Second))
	case late:
		item.Text = fmt.Sprintf("The next record has been due for %v: no relay runs, or sending fails.", d.Age.Round(time.Second))
	case dead == 1:
		item.Dead = true
		item.Text = "The outbox has 1 dead letter."
	case dead > 1:
		item.Dead = true
		item.Text = fmt.Sprintf("The outbox has %d dead letters.", dead)
	default:
		return nil, nil
	}
	return item, nil
}
