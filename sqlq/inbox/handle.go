package inbox

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/overtime"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file takes a delivery from its mark to the commit.

// Handler processes a delivery in the transaction that holds its mark. It must not commit or roll
// back, or run a statement that commits implicitly, such as CREATE TABLE on MySQL.
type Handler[T any] func(ctx context.Context, tx T, d *settle.Delivery) settle.Outcome

const (
	// maxRuns is how often a handler runs for one delivery if the database ends its transaction, as it does one of two in a deadlock.
	maxRuns  = 5
	runPause = 10 * time.Millisecond // the most, and so much more each time
	// maxRefused is how often a mark is tried that the database refuses.
	maxRefused = 3
	// endPatience bounds what is asked of the database once a handler has returned, whatever became of its context.
	endPatience = 10 * time.Second
)

// waits are the pauses while the database is away.
var waits = settle.Backoff{Base: 50 * time.Millisecond, Max: 5 * time.Second, Min: 10 * time.Millisecond}

// work is what one [Box.Handle] call registers.
type work[T any] struct {
	*Box[T]
	handler Handler[T]
	timeout time.Duration // of the handler alone: the wait for the database is not its own
	state   *state
}

// handle is a [settle.Handler].
func (w *work[T]) handle(ctx context.Context, d *settle.Delivery) settle.Outcome {
	t, err := w.open(ctx) // as it was read when the source was opened
	if err != nil {
		return settle.Retry(err)
	}
	m, err := w.markOf(t, d)
	if err != nil {
		return settle.Retry(err)
	}
	wait := &wait{of: w.state, d: d}
	defer wait.over()
	for run, waited := 1, 0; ; {
		tx, first, err := w.begin(ctx, &m, wait)
		if err != nil {
			return settle.Retry(err)
		}
		if waited == 0 { // else the commit has to tell
			wait.over()
		}
		if !first {
			w.skipped(d)
			return settle.Ack()
		}
		o, next := w.run(ctx, tx, m, d)
		switch {
		case next == over, next == again && run == maxRuns, ctx.Err() != nil:
			return o
		case next == again:
			ctxtime.Sleep(ctx, rand.N(time.Duration(run)*runPause))
			run++
		case next == later:
			wait.tell(o.Cause())
			waited++
			ctxtime.Sleep(ctx, waits.Delay(waited))
		}
	}
}

// skipped tells of a delivery that does not reach its handler.
func (w *work[T]) skipped(d *settle.Delivery) {
	if w.o.Skipped != nil {
		defer w.watcher.Caught("")
		w.o.Skipped(d)
	}
}

// next is what follows a run of the handler.
type next int

const (
	over  next = iota
	again      // the database ended the transaction for a reason that passes, or nobody knows whether it committed, which the mark then tells
	later      // the database commits nothing now, as if its disk is full
)

// begin begins a transaction that has the mark, or reports that there is one already: then nothing is open. It waits for a transaction
// that has just written it, and for a database that is away, as long as ctx lasts: neither spends an attempt.
func (w *work[T]) begin(ctx context.Context, m *mark, wait *wait) (tx consume.HandlerTx[T], first bool, err error) {
	refused := 0
	for try := 1; ; try++ {
		var marked int64
		s, err := w.step(*m, &marked)
		if err != nil {
			return tx, false, err
		}
		there := false
		if tx, err = w.native.HandlerTx(ctx, s); err == nil && marked == 0 {
			// A proxy may send what is read outside of the transaction to a replica that does not have the mark yet.
			there, err = w.there(ctx, tx.Exec, *m, false)
			_ = tx.Rollback()
			if err == nil && !there {
				err = errSwallowed // or it was purged in between, which the next try shows
			}
		}
		if err == nil {
			w.waiting.over()
			return tx, !there, nil
		}
		if ctx.Err() != nil {
			return tx, false, fmt.Errorf("%s: waiting for the database: %w", w.store.Source, errors.Join(context.Cause(ctx), err))
		}
		if w.reload(ctx, m, err) {
			continue
		}
		if w.db.Refuses(err) {
			if refused++; refused == maxRefused {
				return tx, false, w.store.Explain("marking a message", err)
			}
		} else {
			why := w.store.Explain("marking a message", err)
			w.waiting.tell(why)
			wait.tell(why)
		}
		ctxtime.Sleep(ctx, waits.Delay(try))
	}
}

// reload reads the table again if a mark failed with err because the table has changed.
func (w *work[T]) reload(ctx context.Context, m *mark, err error) bool {
	if !m.t.Stale(ctx, w.db.DB, err) {
		return false
	}
	t, err := w.readAndTry(ctx)
	if err != nil || t.Misfit(schema.RoleKey, m.id) != nil {
		return false
	}
	m.t = t
	return true
}

// run has the handler write, and ends the transaction as it says.
func (w *work[T]) run(ctx context.Context, tx consume.HandlerTx[T], m mark, d *settle.Delivery) (o settle.Outcome, _ next) {
	returned := false
	defer func() {
		if !returned { // it panicked
			_ = tx.Rollback()
		}
	}()
	noting, committed := w.db.Noting(ctx)
	o = w.call(noting, tx.Native, d).At(d)
	returned = true
	if why := context.Cause(ctx); o.Action() == settle.ActionAck && errors.Is(why, settle.ErrPermitLost) && !w.db.OneWriter {
		o = settle.Retry(why) // another process may have the permit by now
	}
	if o.Action() == settle.ActionEvent {
		o = settle.Retry(fmt.Errorf("%w: %s: a redelivery would be acknowledged without running the event; use HandleTx of the database package", settle.ErrNoEvent, w.store.Source))
	}

	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), endPatience)
	defer cancel()
	err := tx.Intact(end)
	if err == nil && o.Action() == settle.ActionAck {
		if err = tx.Commit(); err == nil {
			committed()
			w.purgeSome(end, m.t)
			return o, over
		}
		o = settle.Retry(w.store.Explain("committing the handler's transaction", err))
		switch a, _ := w.db.Dialect.Answer(err); {
		case driver.IsUnsure(err), w.passes(err):
			return o, again
		case a == schema.Away:
			w.waiting.tell(o.Cause())
			return o, later
		}
		return o, over
	}
	_ = tx.Rollback()
	switch {
	case o.Action() == settle.ActionRetry && w.passes(o.Cause()):
		return o, again
	case err != nil && tx.Ended(err):
		return w.ended(end, m, o, err), over
	case o.Action() == settle.ActionAck:
		return settle.Retry(w.store.Explain("committing the handler's transaction", err)), over
	}
	return o, over
}

// call calls the handler.
func (w *work[T]) call(ctx context.Context, tx T, d *settle.Delivery) settle.Outcome {
	if w.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, w.timeout, settle.ErrTimeout)
		defer cancel()
		defer overtime.Begins(ctx, w.timeout)()
	}
	return w.handler(ctx, tx, d)
}

// passes reports whether err is an answer of the database that says nothing about the message: a deadlock, a serialization failure, a
// lock that somebody else has.
func (w *work[T]) passes(err error) bool {
	if err == nil {
		return false
	}
	a, reason := w.db.Dialect.Answer(err)
	return a == schema.Away && reason != "" && !driver.IsUnsure(err)
}

// ended is what becomes of a message whose handler ended its transaction itself, by a commit, a rollback or a statement that commits, and
// then returned o.
func (w *work[T]) ended(ctx context.Context, m mark, o settle.Outcome, why error) settle.Outcome {
	there, err := w.there(ctx, w.db.DB, m, false)
	if err == nil && !there { // or it was read from a replica that is behind
		there, _ = w.there(ctx, w.db.DB, m, true)
	}
	why = fmt.Errorf("%s: the handler ended its own transaction: %w", w.store.Source, errors.Join(why, err))
	switch a := o.Action(); {
	case a == settle.ActionDrop, !there && a != settle.ActionAck:
		return o
	case !there:
		return settle.Retry(why)
	case a == settle.ActionAck:
		w.waiting.log.Warn("inbox: handler ended its own transaction", "hint", "return settle.Ack() to commit", "error", why)
		return o
	}
	// It would be acknowledged next time, without the rest of its work.
	return settle.DeadLetter(fmt.Errorf("%w; its partial work and the message's mark are committed, so a redrive would be skipped: complete the work manually; the handler returned %v", why, o))
}
