package engine

import (
	"context"
	"errors"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/insert"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file leaves out the messages that [insert.Repeats] finds, and gives them their results.

// repeat is a message that is not sent, because another with its key decides the result.
type repeat struct{ skipped, decisive *outgoing }

// withoutRepeats returns the rows that must be sent, and the repeats of the others. A table whose constraints or
// triggers may reject rows gets every row.
func (in *inserts) withoutRepeats(rows []outgoing) (sent []outgoing, repeats []repeat) {
	if len(rows) == 1 || in.fragility != schema.Brittle && !in.rules.Plain || !slices.ContainsFunc(rows, hasKey) {
		return rows, nil
	}
	keys := make([]*insert.Row, len(rows))
	for i := range rows {
		keys[i] = rows[i].key
	}
	decisive := insert.Repeats(keys, func(i, first int) bool {
		a, b := rows[i].message, rows[first].message
		return !rows[i].named && !rows[first].named && a.Unique == b.Unique && a.Delay == b.Delay && a.Expires == b.Expires
	})
	if len(decisive) == 0 {
		return rows, nil
	}
	for i := range rows {
		if at, skipped := decisive[i]; skipped {
			repeats = append(repeats, repeat{&rows[i], &rows[at]})
		} else {
			sent = append(sent, rows[i])
		}
	}
	return sent, repeats
}

// finishRepeats gives the skipped messages their results. It returns those that must be sent after all, because
// the decisive one was rejected, as by a new constraint.
func (q *Queue) finishRepeats(ctx context.Context, ex Execer, in *inserts, repeats []repeat) (unsent []outgoing) {
	for _, r := range repeats {
		switch o := *r.skipped; {
		case r.decisive.stored():
			o.found = schema.OnceThere
			if receipt := r.decisive.receipt; receipt != nil && (o.Unique.HoldFor == 0 || o.Unique.Kept) {
				o.rowID = receipt.ID
			}
			q.reportResults(ctx, ex, in, []outgoing{o})
		case settle.IsPermanent(*r.decisive.err):
			unsent = append(unsent, o)
		default:
			o.fail(*r.decisive.err)
		}
	}
	return unsent
}

// stored reports whether the table has the message, or another with its key.
func (o *outgoing) stored() bool { return *o.err == nil || errors.Is(*o.err, settle.ErrDuplicate) }

func allStored(rows []outgoing) bool {
	return !slices.ContainsFunc(rows, func(o outgoing) bool { return !o.stored() })
}
