package outbox

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/outbox/internal/dispatch"
)

// This file translates the dispatcher's verdicts into those of the side table.

// The relay replaces the statements of two actions; see [session.parkChange].
const (
	actionPark  = settle.ActionDrop
	actionDefer = settle.ActionSnooze
)

// parkChange returns the change that holds back an unsent record. The record keeps its position, so later
// records with its key cannot overtake it. It waits for the verdict's delay. If the try counts toward MaxSends,
// it also waits for one lease, or for one lease per try if its previous try failed too.
func (s *session) parkChange(counts bool) schema.ChangeFunc {
	return func(l *schema.Layout, per func(string) string) schema.Change {
		c := schema.Change{Lists: []string{"delay", "cause"}}
		tries := l.In(schema.RoleAttempt, per("attempt")) + " - 1"
		wait := l.In(schema.RoleAttempt, per("delay"))
		if counts {
			wait += fmt.Sprintf(" + %s * CASE WHEN %s IS NULL THEN 1 ELSE %s END", l.In(schema.RoleAttempt, ":lease"), l.Q(schema.RoleCause), tries)
		} else {
			c.Set = append(c.Set, l.Q(schema.RoleAttempt)+" = "+tries)
		}
		c.Set = append(c.Set,
			l.Q(schema.RoleLockedUntil)+" = "+s.Box.db.Dialect.Later(l.Column(schema.RoleLockedUntil), wait),
			l.Q(schema.RoleCause)+" = "+l.In(schema.RoleCause, per("cause")))
		return c
	}
}

var errNoCapacity = errors.New("it has not confirmed earlier records yet; check its state on the broker")

// conclude sets and reports the verdicts of records that the dispatcher has returned.
func (s *session) conclude(finished []*dispatch.Record) []*record {
	records := make([]*record, len(finished))
	for i, entry := range finished {
		r := entry.Value.(*record)
		records[i] = r
		switch v := entry.Verdict; v.Action {
		case dispatch.Sent:
			r.verdict = settle.Verdict{Action: settle.ActionAck}
			// A job with one attempt is not resent, because a copy that waits behind a backlog would start it again.
			// Nor is a job in a queue table, which loses nothing. Each copy there would be a job with its own steps.
			if s.Done == OnMark && !entry.Once {
				r.verdict = settle.Verdict{Action: settle.ActionRetry, Delay: s.pause(r.d.Attempt)}
			}
		case dispatch.DeadLetter:
			s.deadLetter(r, v.Err)
		case dispatch.Park:
			r.verdict = settle.Verdict{Action: actionPark, Delay: v.Delay, Cause: v.Err}
			s.Box.emit(Event{Kind: EventParked, Record: r.idText, Sends: r.d.Attempt - 1, Err: v.Err})
		case dispatch.Defer:
			r.verdict = settle.Verdict{Action: actionDefer, Deferred: true, Delay: v.Delay, Cause: v.Err}
			if v.Err == nil {
				r.verdict.Cause = fmt.Errorf("destination %q: %w", entry.To, cmp.Or(v.Behind, errNoCapacity))
			}
		}
	}
	s.reportFailures(records)
	return records
}

// deadLetter sets the verdict of a record that is not sent again.
func (s *session) deadLetter(r *record, reason error) {
	if errors.Is(reason, settle.ErrUnroutable) {
		reason = fmt.Errorf("%w; declare the destination, then call Box.Redrive", reason)
	}
	r.verdict = settle.Verdict{Action: settle.ActionDeadLetter, Cause: reason}
	s.Box.emit(Event{Kind: EventDeadLettered, Record: r.idText, Sends: r.d.Attempt - 1, Err: reason})
}
