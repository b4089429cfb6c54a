package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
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
//     session, unless it ends a message that may start only once ([settle.ErrInterrupted]).
//
// A copy of a message that its queue has processed is acked without calling the handler. Other
// queues of a fan-out still handle theirs, and so does the consumer of a new message with copied
// headers. A delivery without a record id passes through.
//
// In a queue that allows one attempt, only the first copy to arrive is handled, and it ends the resends.
// Such a message is snoozed while the database is unavailable.
//
// If the database is unavailable, any other handler is called. A failed mark is logged and does not
// change the outcome; the record is sent again later. So is the record of a message that arrives past
// MaxAttempts, because no middleware runs for it.
//
// An attempt fails with a [*settle.ConfigError], without calling the handler, if the receipts table is
// missing or forbidden. So does one under HandleTx, which needs [Box.MarkIn].
//
// Install the middleware outside any other that can fail after the handler, such as one that commits
// a transaction. The redelivery would be skipped.
func (b *Box) Middleware() settle.Middleware {
	return func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) (o settle.Outcome) {
			id := b.idOf(d)
			if id == "" {
				return next(ctx, d)
			}
			switch action, err := b.screen(ctx, id, d); action {
			case screenFail:
				b.log.report(slog.LevelError, "marking blocked by a configuration error", 1, id, err)
				return settle.Retry(err)
			case screenWait:
				b.log.report(slog.LevelWarn, "mark lookup failed; snoozing a message with one attempt", 1, id, err)
				return settle.Snooze(outagePause)
			case screenPass:
				return next(ctx, d)
			case screenSkip:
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
					b.markAfter(ctx, id, d, endedDone, nil)
				case a == settle.ActionDrop:
					b.markAfter(ctx, id, d, endedDropped, o.Cause())
				case a == settle.ActionDeadLetter, d.Final && (!interrupted(ctx) || a != settle.ActionSnooze && d.StartsOnce()):
					b.markAfter(ctx, id, d, endedDead, o.Cause())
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

// A mark is what a delivery needs to read and write the mark of its record.
type mark struct {
	t        *tables
	id       string
	value    any       // id, converted to the type of the id column
	receipt  string    // see [Box.receiptOf]; may be empty
	receipts *receipts // nil without a receipt
}

// markOf returns the mark of a delivery with the given record id and receipt. It reads the tables on ex if necessary.
func (b *Box) markOf(ctx context.Context, ex driver.Execer, t *tables, id, receipt string) (m *mark, err error) {
	m = &mark{t: t, id: id, receipt: receipt}
	if m.value, err = t.records.Column(schema.RoleID).ParseID(id); err != nil {
		return nil, fmt.Errorf("%s: header %q has the invalid record id %q: %w", b.name, b.o.Header, id, err)
	}
	if m.receipt != "" {
		m.receipts, err = b.receipts(ctx, ex, t)
	}
	return m, err
}

func (m *mark) args(cause error) schema.Args {
	return schema.Args{"id": m.value, "record": m.id, "receipt": m.receipt, "reason": schema.CauseText(cause)}
}

// withReceipt appends the insert of the receipt to the statements that mark the record.
func (m *mark) withReceipt(texts []string) []string {
	if m.receipts == nil {
		return texts
	}
	return append(slices.Clip(texts), m.receipts.insert)
}

// A screening is what the middleware does with a delivery that has a record id.
type screening int

const (
	screenMark screening = iota // call the handler, and store its result
	screenPass                  // only call the handler, because the record is another outbox's
	screenSkip                  // ack a duplicate
	screenFail                  // fail the attempt with the error
	screenWait                  // snooze, because another copy may have used the only attempt
)

// screen looks up a delivery before its handler. It uses at most a quarter of the handler's remaining time.
func (b *Box) screen(ctx context.Context, id string, d *settle.Delivery) (screening, error) {
	if row, ok := d.Native.(database.Transactional); ok && row.CommitsWithAck() {
		return screenFail, b.store.Reject("Middleware", "it would mark a record before the handler's transaction has committed", "remove it, and call Box.MarkIn in the handler")
	}
	limit := markTimeout
	if end, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(end)/4)
	}
	lookup, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	action, err := b.lookUpDelivery(lookup, id, d)
	if err != nil && d.StartsOnce() && (lookup.Err() != nil || b.db.Unavailable(err)) {
		return screenWait, err
	}
	if action != screenFail && err != nil && ctx.Err() == nil {
		b.log.report(slog.LevelWarn, "mark lookup failed; calling the handler anyway", 1, id, err)
	}
	return action, err
}

// lookUpDelivery makes the queries of screen.
func (b *Box) lookUpDelivery(ctx context.Context, id string, d *settle.Delivery) (screening, error) {
	t, err := b.open(ctx, b.db.DB)
	if err != nil {
		return screenMark, err
	}
	m, err := b.markOf(ctx, b.db.DB, t, id, b.receiptOf(d.Place(), d))
	if err == nil {
		err = b.checkReceiptPrivileges(ctx, m)
	}
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && !config.Transient {
		return screenFail, err
	}
	if err != nil {
		return screenMark, err
	}
	if foreign, err := b.isForeign(ctx, database.Primary(b.db), m, d); foreign && err == nil {
		return screenPass, nil
	} else if err != nil {
		return screenMark, err
	}
	done, _, err := b.lookUp(ctx, database.Reader(b.db), m)
	if done { // the mark may have been cleared since, to send the record again
		done, _, err = b.lookUp(ctx, database.Primary(b.db), m)
	}
	if done && m.receipts != nil {
		all, own, failed := b.countReceipts(ctx, database.Primary(b.db), m)
		done, err = all == 0 || own, b.explain("reading a record's receipts", failed)
	}
	switch {
	case err != nil:
		return screenMark, err
	case done:
		return screenSkip, nil
	}
	return b.screenStart(ctx, m, d)
}

// checkReceiptPrivileges runs the insert of a receipt on no rows, until that has succeeded once. Without the
// privilege every mark would fail, and the handler would run for each send.
func (b *Box) checkReceiptPrivileges(ctx context.Context, m *mark) error {
	if m.receipts == nil || m.t.mayMark.Load() || b.db.OneWriter {
		return nil
	}
	_, err := b.store.Write(ctx, m.receipts.insert, schema.Args{"id": nil, "record": "", "receipt": ""})
	m.t.mayMark.Store(err == nil)
	return b.explain("checking the privileges on the receipts table", err)
}

// lookUp reads whether a record is marked, and whether it exists.
func (b *Box) lookUp(ctx context.Context, ex driver.Execer, m *mark) (done, found bool, err error) {
	marked := 0
	found, err = b.store.QueryRow(ctx, ex, m.t.marked, m.args(nil), &marked)
	return err == nil && marked == 1, found, b.explain("reading a record's mark", err)
}

// markAfter stores a record's final state after its handler has returned, even if ctx has ended.
func (b *Box) markAfter(ctx context.Context, id string, d *settle.Delivery, end ending, cause error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), markTimeout)
	defer cancel()
	rejection, err := b.markNow(ctx, id, d, end, cause)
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
func (b *Box) markNow(ctx context.Context, id string, d *settle.Delivery, end ending, cause error) (rejection, err error) {
	t, err := b.open(ctx, b.db.DB)
	if err != nil {
		return nil, err
	}
	m, err := b.markOf(ctx, b.db.DB, t, id, b.receiptOf(d.Place(), d))
	if err != nil {
		return nil, err
	}
	texts := t.mark[end]
	if end == endedDone {
		texts = m.withReceipt(texts)
	}
	touched, err := b.runMark(ctx, texts, m, cause)
	if err != nil && b.db.Answered(err) && !b.db.Refuses(err) { // retry: an error from a trigger recurs
		touched, err = b.runMark(ctx, texts, m, cause)
	}
	if err == nil && touched == 0 {
		done, found, err := b.lookUp(ctx, database.Primary(b.db), m)
		switch {
		case err != nil:
			return nil, err
		case !found && d.As(new(sqlq.Row)): // its retention began when the queue table confirmed it
			return nil, nil
		case !found:
			return nil, fmt.Errorf("%s: record %q not found: it was purged, or another outbox uses header %q", b.name, id, b.o.Header)
		case done: // another copy marked it first
			return nil, nil
		}
		rejection = errSuppressed
	} else if err != nil && b.db.Answered(err) {
		// If the statement also fails on no rows, the error is transient and not about this record.
		if _, noRows := b.runMark(ctx, []string{texts[0] + " AND 1 = 0"}, m, cause); noRows == nil || database.Classify(b.db, err).Recurs() {
			rejection = b.asRefused(err)
		}
	}
	if rejection == nil || end != endedDone || t.sideMark == nil {
		return nil, b.explain("marking a record", cmp.Or(err, rejection))
	}
	touched, again := b.runMark(ctx, m.withReceipt(t.sideMark), m, cause)
	if again != nil || touched == 0 {
		return nil, b.explain("marking a record", rejection)
	}
	// The first try may have waited for the relay's lock on the side table row, which is free now.
	if err != nil && !database.Classify(b.db, err).Recurs() {
		if touched, err := b.runMark(ctx, texts, m, cause); err == nil && touched > 0 {
			return nil, nil
		}
	}
	return rejection, nil
}

// runMark runs the statements that finish a record in one transaction. It returns the number of rows
// that the first one changed.
func (b *Box) runMark(ctx context.Context, texts []string, m *mark, cause error) (touched int64, err error) {
	steps, err := b.markSteps(texts, m, cause)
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
// It returns false if the delivery's queue has processed this message already; the handler should then
// just ack. It returns true for a delivery without a record id, or whose record was deleted. At every
// isolation level, it waits for another transaction that has just marked the record.
//
// A Delivery that the caller has built belongs to no queue, so its mark counts for all queues.
func (b *Box) MarkIn(ctx context.Context, tx engine.Execer, d *settle.Delivery) (first bool, err error) {
	id := b.idOf(d)
	if id == "" {
		return true, nil
	}
	t, err := b.open(ctx, tx)
	if err != nil {
		return false, err
	}
	m, err := b.markOf(ctx, tx, t, id, b.receiptOf(d.Place(), d))
	if err != nil {
		return false, err
	}
	if foreign, err := b.isForeign(ctx, tx, m, d); foreign || err != nil {
		return err == nil, err
	}
	return b.markIn(ctx, tx, m)
}

// markIn stores a mark and its receipt in tx.
func (b *Box) markIn(ctx context.Context, tx driver.Execer, m *mark) (first bool, err error) {
	steps, err := b.markSteps(m.withReceipt(m.t.mark[endedDone]), m, nil)
	if err != nil {
		return false, err
	}
	for i := range steps {
		n, err := tx.Exec(ctx, steps[i].SQL, steps[i].Args...)
		switch {
		case err != nil:
			return false, b.explain("marking a record", err)
		case i == 0 && n == 0:
			first, err = b.markAgain(ctx, tx, m)
			return first, b.explain("marking a record", err)
		}
	}
	return true, nil
}

// markAgain is MarkIn for a record that its first statement has not changed.
func (b *Box) markAgain(ctx context.Context, tx driver.Execer, m *mark) (first bool, err error) {
	marked := 0
	switch exists, err := b.store.QueryRow(ctx, tx, m.t.latest, m.args(nil), &marked); {
	case err != nil:
		return false, err
	case !exists:
		return true, nil
	case marked == 0:
		return false, errSuppressed
	case m.receipts == nil:
		return false, nil
	}
	return b.addReceipt(ctx, tx, m)
}

// idOf returns the record id in a delivery's headers, or "".
func (b *Box) idOf(d *settle.Delivery) string {
	if id := d.Headers.Get(b.o.Header); id != "" || b.o.Header != DefaultHeader {
		return id
	}
	return d.Headers.Get(legacyHeader)
}

// markSteps binds the statements that finish a record.
func (b *Box) markSteps(texts []string, m *mark, cause error) ([]driver.Step, error) {
	steps := make([]driver.Step, len(texts))
	var err error
	for i, text := range texts {
		if steps[i], err = b.store.Step(text, m.args(cause)); err != nil {
			return nil, err
		}
	}
	return steps, nil
}
