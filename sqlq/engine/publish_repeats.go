package engine

import (
	"context"
	"errors"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file leaves out the messages of a call that repeat a unique key and cannot change the result. Each would cost
// several statements, and on PostgreSQL a row version that all later ones visit.

// repeats are the messages of a call that have one key, if they all have the same options.
type repeats struct {
	decisive *outgoing  // the first message, or the last if they replace each other
	skipped  []outgoing // all but the first and the decisive one
}

// withoutRepeats returns the rows that must be sent, and the repeats of the others. A table whose constraints or
// triggers may reject rows gets every row.
func (in *inserts) withoutRepeats(rows []outgoing) (sent []outgoing, all []*repeats) {
	if in.once == nil || len(rows) < 3 || in.fragility != schema.Brittle && !in.rules.Plain {
		return rows, nil
	}
	keys := storedKeys(rows)
	type span struct {
		first, last int
		differs     bool
	}
	spans := make(map[schema.StoredKey]span)
	for i, key := range keys {
		if s, seen := spans[key]; seen {
			spans[key] = span{s.first, i, s.differs || !rows[i].repeats(&rows[s.first])}
		} else if key.Key != "" {
			spans[key] = span{first: i, last: i}
		}
	}
	byKey := make(map[schema.StoredKey]*repeats)
	sent = make([]outgoing, 0, len(rows))
	for i, key := range keys {
		s, keyed := spans[key]
		decisive := s.first
		if rows[i].message.Unique.Replace {
			decisive = s.last
		}
		if !keyed || s.differs || i == s.first || i == decisive {
			sent = append(sent, rows[i])
			continue
		}
		if byKey[key] == nil {
			byKey[key] = &repeats{decisive: &rows[decisive]}
			all = append(all, byKey[key])
		}
		byKey[key].skipped = append(byKey[key].skipped, rows[i])
	}
	return sent, all
}

func (o *outgoing) repeats(earlier *outgoing) bool {
	a, b := o.message, earlier.message
	return !o.named && !earlier.named && a.Unique == b.Unique && a.Delay == b.Delay && a.Expires == b.Expires
}

// finishRepeats gives the skipped messages their results. It returns those that must be sent after all, because
// the decisive one was rejected, as by a new constraint.
func (q *Queue) finishRepeats(ctx context.Context, ex Execer, in *inserts, all []*repeats) (unsent []outgoing) {
	for _, r := range all {
		err := *r.decisive.err
		stored := err == nil || errors.Is(err, settle.ErrDuplicate)
		if !stored && settle.IsPermanent(err) {
			unsent = append(unsent, r.skipped...)
			continue
		}
		for _, o := range r.skipped {
			if !stored {
				o.fail(err)
				continue
			}
			o.found = schema.OnceThere
			if receipt := r.decisive.receipt; receipt != nil && o.Unique.HoldFor == 0 {
				o.rowID = receipt.ID
			}
			q.reportResults(ctx, ex, in, []outgoing{o})
		}
	}
	return unsent
}
