package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// markTimeout limits how long reading or writing a mark can delay a delivery.
const markTimeout = 10 * time.Second

// Middleware returns consumer middleware that records each delivery's result in the outbox before
// the delivery is settled.
//
//   - An ack, or the cancellation of the message, marks the record.
//   - A drop, a dead letter or a failed last attempt ([settle.Delivery.Final]) stops further sends
//     without a mark, so a redriven copy is handled.
//   - A retry changes nothing. Neither does a failure caused by a shutdown or a lost lease or
//     session.
//
// A copy of a marked record is acked without calling the handler. A delivery without a record id
// passes through. If the database is unavailable, the handler is called. A failed mark is logged
// and does not change the outcome; the record is sent again later.
// So is the record of a message that arrives past MaxAttempts, because no middleware runs for it.
//
// Follow these rules, or a message may be acked without being handled:
//
//   - Install the middleware outermost: first in [settle.Runtime.Middleware], if you use that.
//   - Use it in one consumer per record, and only for messages from this outbox.
//   - Delete [DefaultHeader] before you publish with a delivery's headers.
//   - With HandleTx, or a transaction that commits outside the middleware, use [Box.MarkIn]
//     instead.
func (b *Box) Middleware() settle.Middleware {
	return func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) (o settle.Outcome) {
			id := b.idOf(d)
			if id == "" {
				return next(ctx, d)
			}
			if b.isDone(ctx, id) {
				b.emit(Event{Kind: EventSkipped, Record: id})
				return settle.Ack()
			}
			returned := false
			defer func() {
				if !returned { // a panic is a failure of this attempt, and may be the last
					o = settle.Retry(errors.New("the handler panicked"))
				}
				switch a := o.Action(); {
				case a == settle.ActionAck, errors.Is(context.Cause(ctx), settle.ErrCancelled):
					// No copy of a cancelled message may run either.
					b.markAfter(ctx, id, endedDone, nil)
				case a == settle.ActionDrop:
					b.markAfter(ctx, id, endedDropped, o.Cause())
				case a == settle.ActionDeadLetter, d.Final && !interrupted(ctx):
					b.markAfter(ctx, id, endedDead, o.Cause())
				}
			}()
			o = next(ctx, d).At(d)
			returned = true
			if o.Action() == settle.ActionEvent {
				o = settle.Retry(fmt.Errorf("%w: %s: the middleware marks before the event's SQL runs, so a redelivery would skip the event; use HandleTx and MarkIn", settle.ErrNoEvent, b.name))
			}
			return o
		}
	}
}

// interrupted reports whether a handler's context ended for a reason other than its timeout. Its failure
// then does not count, and the message is redelivered.
func interrupted(ctx context.Context) bool {
	cause := context.Cause(ctx)
	return cause != nil && !errors.Is(cause, settle.ErrTimeout) && !errors.Is(cause, context.DeadlineExceeded)
}

// isDone reports whether a record is marked, or false if the lookup fails. It uses at most a
// quarter of the handler's remaining time.
func (b *Box) isDone(ctx context.Context, id string) bool {
	limit := markTimeout
	if end, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(end)/4)
	}
	lookup, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	done, _, err := b.lookUp(lookup, database.Reader(b.db), id)
	if done { // the mark may have been cleared since, to send the record again
		done, _, err = b.lookUp(lookup, database.Primary(b.db), id)
	}
	if err != nil && ctx.Err() == nil {
		b.log.report(slog.LevelWarn, "mark lookup failed; calling the handler anyway", 1, id, err)
	}
	return done
}

// lookUp reads whether a record is marked, and whether it exists.
func (b *Box) lookUp(ctx context.Context, ex driver.Execer, id string) (done, found bool, err error) {
	t, value, err := b.recordOf(ctx, b.db.DB, id)
	if err != nil {
		return false, false, err
	}
	marked := 0
	err = b.store.Query(ctx, ex, t.marked, schema.Args{"id": value}, func(rows driver.Rows) error {
		found = true
		return rows.Scan(&marked)
	})
	return err == nil && marked == 1, found, b.explain("reading a record's mark", err)
}

// recordOf returns the tables, and a record's id converted to the type of the id column.
func (b *Box) recordOf(ctx context.Context, ex driver.Execer, id string) (*tables, any, error) {
	t, err := b.open(ctx, ex)
	if err != nil {
		return nil, nil, err
	}
	value, err := t.records.Column(schema.RoleID).ParseID(id)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: header %q has the invalid record id %q: %w", b.name, b.o.Header, id, err)
	}
	return t, value, nil
}

// markAfter stores a record's final state after its handler has returned, even if ctx has ended.
func (b *Box) markAfter(ctx context.Context, id string, end ending, cause error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), markTimeout)
	defer cancel()
	rejection, err := b.markNow(ctx, id, end, cause)
	switch {
	case err != nil:
		b.log.report(levelOf(err), "marking failed; the record will be resent", 1, id, err)
		b.emit(Event{Kind: EventMarkFailed, Record: id, Err: err})
		return
	case rejection != nil:
		b.log.report(slog.LevelError, "mark rejected; stored in the relay table instead", 1, id, rejection)
	}
	b.emit(Event{Kind: EventMarked, Record: id, Err: rejection})
}

// markNow stores a record's final state. If the records table rejects a mark, markNow stores it in
// the side table and returns the reason as rejection.
func (b *Box) markNow(ctx context.Context, id string, end ending, cause error) (rejection, err error) {
	t, value, err := b.recordOf(ctx, b.db.DB, id)
	if err != nil {
		return nil, err
	}
	touched, err := b.runMark(ctx, t.mark[end], value, cause)
	if err != nil && b.db.Answered(err) && !b.db.Refuses(err) { // retry: an error from a trigger recurs
		touched, err = b.runMark(ctx, t.mark[end], value, cause)
	}
	if err == nil && touched == 0 {
		done, found, err := b.lookUp(ctx, database.Primary(b.db), id)
		switch {
		case err != nil:
			return nil, err
		case !found:
			return nil, fmt.Errorf("%s: record %q not found: it was purged, or another outbox uses header %q", b.name, id, b.o.Header)
		case done: // another copy marked it first
			return nil, nil
		}
		rejection = errSuppressed
	} else if err != nil && b.db.Answered(err) {
		// If the statement also fails on no rows, the error is transient and not about this record.
		if _, noRows := b.runMark(ctx, []string{t.mark[end][0] + " AND 1 = 0"}, value, cause); noRows == nil || database.Classify(b.db, err).Recurs() {
			rejection = b.asRefused(err)
		}
	}
	if rejection == nil || end != endedDone || t.sideMark == nil {
		return nil, b.explain("marking a record", cmp.Or(err, rejection))
	}
	touched, again := b.runMark(ctx, t.sideMark, value, cause)
	if again != nil || touched == 0 {
		return nil, b.explain("marking a record", rejection)
	}
	// The first try may have waited for the relay's lock on the side table row, which is free now.
	if err != nil && !database.Classify(b.db, err).Recurs() {
		if touched, err := b.runMark(ctx, t.mark[end], value, cause); err == nil && touched > 0 {
			return nil, nil
		}
	}
	return rejection, nil
}

// runMark runs the statements that finish a record in one transaction. It returns the number of rows
// that the first one changed.
func (b *Box) runMark(ctx context.Context, texts []string, id any, cause error) (touched int64, err error) {
	steps, err := b.markSteps(texts, id, cause)
	if err != nil {
		return 0, err
	}
	steps[0].Touched = func(n int64) { touched = n }
	err = b.db.Batch(ctx, b.db.DB, func() []driver.Step { return steps })
	return touched, err
}

// MarkIn marks the record of d in the handler's transaction, so that the mark and the handler's
// writes commit together. Call it first in the transaction.
//
// It returns false if the record is already marked; the handler should then just ack. It returns
// true for a delivery without a record id, or whose record was deleted. At every isolation level,
// it waits for another transaction that has just marked the record.
func (b *Box) MarkIn(ctx context.Context, tx engine.Execer, d *settle.Delivery) (first bool, err error) {
	id := b.idOf(d)
	if id == "" {
		return true, nil
	}
	t, value, err := b.recordOf(ctx, tx, id)
	if err != nil {
		return false, err
	}
	steps, err := b.markSteps(t.mark[endedDone], value, nil)
	if err != nil {
		return false, err
	}
	for i := range steps {
		n, err := tx.Exec(ctx, steps[i].SQL, steps[i].Args...)
		switch {
		case err != nil:
			return false, b.explain("marking a record", err)
		case i == 0 && n == 0:
			exists := false
			ended := 0
			err := b.store.Query(ctx, tx, t.latest, schema.Args{"id": value}, func(rows driver.Rows) error { exists = true; return rows.Scan(&ended) })
			if err == nil && exists && ended == 0 {
				err = errSuppressed
			}
			return !exists && err == nil, b.explain("marking a record", err)
		}
	}
	return true, nil
}

// idOf returns the record id in a delivery's headers, or "".
func (b *Box) idOf(d *settle.Delivery) string {
	if id := d.Headers.Get(b.o.Header); id != "" || b.o.Header != DefaultHeader {
		return id
	}
	return d.Headers.Get(legacyHeader)
}

// markSteps binds the statements that finish a record.
func (b *Box) markSteps(texts []string, id any, cause error) ([]driver.Step, error) {
	steps := make([]driver.Step, len(texts))
	var err error
	for i, text := range texts {
		if steps[i], err = b.store.Step(text, schema.Args{"id": id, "reason": schema.CauseText(cause)}); err != nil {
			return nil, err
		}
	}
	return steps, nil
}
