package inbox

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file handles a delivery: it inserts the mark, runs the handler and commits.

// Handler processes a delivery in the transaction that holds its mark. It must not commit or roll
// back, or run a statement that commits implicitly, such as CREATE TABLE on MySQL.
type Handler[T any] func(ctx context.Context, tx T, d *settle.Delivery) settle.Outcome

const (
	// maxRuns is how often a handler runs for one delivery if the database aborts its transaction,
	// as in a deadlock.
	maxRuns  = 5
	runPause = 10 * time.Millisecond // the maximum pause grows by this with each run
	// maxRejections is the number of tries for a mark that the database rejects.
	maxRejections = 3
	// markTimeout limits the first try of a mark, and probeTimeout the read that follows if it is reached.
	markTimeout  = 30 * time.Second
	probeTimeout = 10 * time.Second
	// finishTimeout limits the database calls after a handler has returned. They run even if its
	// context has ended.
	finishTimeout = 10 * time.Second
)

// outageBackoff is the backoff while the database is unavailable.
var outageBackoff = settle.Backoff{Base: 50 * time.Millisecond, Max: 5 * time.Second, Min: 10 * time.Millisecond}

// registration is one handler that [Box.Handle] has registered. It lives as long as its subscription.
type registration[T any] struct {
	*Box[T]
	handler Handler[T]
	routes  hook.Routes
	timeout time.Duration // for the handler only; waiting for the database does not count
	status  *waitStatus
}

// handle is a [settle.Handler].
func (w *registration[T]) handle(ctx context.Context, d *settle.Delivery) settle.Outcome {
	t, err := w.open(ctx) // usually cached since the source was opened
	if err != nil {
		return settle.Retry(err)
	}
	m, err := w.markOf(t, d)
	if err != nil {
		return settle.Retry(err)
	}
	wait := &deliveryWait{status: w.status, d: d}
	defer wait.end()
	txs, release := context.WithCancel(ctx) // the parent of each transaction's context
	defer release()
	run := 1
	waited := 0
	for {
		tx, first, err := w.begin(txs, &m, wait)
		if err != nil {
			return settle.Retry(err)
		}
		if waited == 0 { // after a failed commit, only the next commit shows a recovery
			wait.end()
		}
		if !first {
			w.skipped(d)
			return settle.Ack()
		}
		o, next := w.run(ctx, tx, m, d)
		switch {
		case next == stepDone, next == stepRerun && run == maxRuns, ctx.Err() != nil:
			return o
		case next == stepRerun:
			ctxtime.Sleep(ctx, rand.N(time.Duration(run)*runPause))
			run++
		case next == stepWait:
			wait.report(o.Cause())
			waited++
			ctxtime.Sleep(ctx, outageBackoff.Delay(waited))
		}
	}
}

// skipped reports a duplicate to Options.Skipped.
func (w *registration[T]) skipped(d *settle.Delivery) {
	if w.o.Skipped != nil {
		defer w.watcher.Caught("")
		w.o.Skipped(d)
	}
}

// nextStep says how to continue after a run of the handler.
type nextStep int

const (
	stepDone  nextStep = iota
	stepRerun          // a transient abort, or an unknown commit result that the mark will reveal
	stepWait           // the database cannot commit now, for example because its disk is full
)

// begin opens a transaction and inserts the mark. If the mark exists, first is false and no
// transaction is open. Until ctx ends, begin waits for a transaction that has just inserted the
// same mark, and for an unavailable database. Neither wait spends an attempt.
func (w *registration[T]) begin(ctx context.Context, m *mark, wait *deliveryWait) (tx consume.HandlerTx[T], first bool, err error) {
	var unbound error // a statement that cannot be built is not retried
	rejections := 0
	retry := outage.Retry{Timeout: markTimeout, MayBeSlow: true, Pause: outageBackoff.Delay}
	retry.Retryable = func(err error) bool {
		switch {
		case unbound != nil:
			return false
		case errors.Is(err, outage.ErrTryTimeout) && w.responds(ctx, *m), w.reload(ctx, m, err):
			return true
		case w.db.Refuses(err):
			rejections++
			return rejections < maxRejections
		case ctx.Err() == nil: // only the remaining errors are logged as an outage
			why := w.store.Explain("marking a message", err)
			w.outages.Failed(why)
			wait.report(why)
		}
		return true
	}
	err = retry.Do(ctx, func(try context.Context) (err error) {
		var n inserted
		var insert []driver.Step
		if insert, unbound = w.insertSteps(*m, &n); unbound != nil {
			return unbound
		}
		if tx, err = w.beginWithin(ctx, try, insert); err != nil {
			return err
		}
		if first = n.isComplete(*m); first {
			return nil
		}
		first, err = w.isFirst(try, tx.Exec, *m, n, false)
		_ = tx.Rollback() // a handler cannot use a transaction that was read through Exec
		if !first {
			return err
		}
		if tx, err = w.beginWithin(ctx, try, insert); err == nil && n[0] == 0 { // another worker was faster
			first, err = w.isFirst(try, tx.Exec, *m, n, false)
			_ = tx.Rollback()
		}
		return err
	})
	switch {
	case err == nil:
		w.outages.Succeeded()
		return tx, first, nil
	case ctx.Err() != nil:
		return tx, false, fmt.Errorf("%s: waiting for the database: %w", w.store.Source, err)
	}
	return tx, false, w.store.Explain("marking a message", err)
}

// beginWithin begins a transaction before try ends. The transaction's context then lasts as long as
// ctx, because a custom [DB] may roll back when it ends, as database/sql does.
func (w *registration[T]) beginWithin(ctx, try context.Context, insert []driver.Step) (consume.HandlerTx[T], error) {
	ctx, cancel := context.WithCancel(ctx)
	detach := context.AfterFunc(try, cancel)
	tx, err := w.native.HandlerTx(ctx, insert...)
	if err == nil && !detach() {
		_ = tx.Rollback()
		return tx, try.Err()
	}
	return tx, err
}

// responds reports whether the database answers a read. A mark that has timed out was then waiting for
// another handler's transaction, which is not an outage.
func (w *registration[T]) responds(ctx context.Context, m mark) bool {
	if w.db.OneWriter { // that handler may have the only connection
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	_, err := w.exists(ctx, w.db.DB, m, false)
	return err == nil
}

// reload reads the table again if a mark failed with err because the table has changed.
func (w *registration[T]) reload(ctx context.Context, m *mark, err error) bool {
	if !m.t.Stale(ctx, w.db.DB, err) {
		return false
	}
	t, err := w.readAndProbe(ctx)
	if err != nil || t.Misfit(schema.RoleKey, m.id) != nil {
		return false
	}
	m.t = t
	return true
}

// run calls the handler, and commits or rolls back according to its outcome.
func (w *registration[T]) run(ctx context.Context, tx consume.HandlerTx[T], m mark, d *settle.Delivery) (o settle.Outcome, _ nextStep) {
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

	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), finishTimeout)
	defer cancel()
	err := tx.Intact(end)
	if err == nil && o.Action() == settle.ActionAck {
		if err = tx.Commit(); err == nil {
			committed()
			w.purgeByCount(end, m.t)
			return o, stepDone
		}
		o = settle.Retry(w.store.Explain("committing the handler's transaction", err))
		switch class := database.Classify(w.db, err); {
		case class.Uncertain, class.Transient():
			return o, stepRerun
		case class.Kind == schema.Away:
			w.outages.Failed(o.Cause())
			return o, stepWait
		}
		return o, stepDone
	}
	_ = tx.Rollback()
	switch {
	case o.Action() == settle.ActionRetry && database.Classify(w.db, o.Cause()).Transient():
		return o, stepRerun
	case err != nil && tx.Ended(err):
		return w.endedByHandler(end, m, o, err), stepDone
	case o.Action() == settle.ActionAck:
		return settle.Retry(w.store.Explain("committing the handler's transaction", err)), stepDone
	}
	return o, stepDone
}

// call calls the handler with its timeout.
func (w *registration[T]) call(ctx context.Context, tx T, d *settle.Delivery) settle.Outcome {
	if w.timeout > 0 {
		timeout := max(w.timeout, w.routes.Limits(d.Type).Timeout) // a router can only shorten it
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, timeout, settle.ErrTimeout)
		defer cancel()
		defer hook.TimeoutBegins(ctx, timeout)()
	}
	return w.handler(ctx, tx, d)
}

// endedByHandler returns the final outcome for a handler that returned o after ending its own transaction,
// with a commit, a rollback or a statement that commits implicitly.
func (w *registration[T]) endedByHandler(ctx context.Context, m mark, o settle.Outcome, why error) settle.Outcome {
	marked, err := w.exists(ctx, w.db.DB, m, false)
	if err == nil && !marked { // the read may have gone to a lagging replica
		marked, err = w.exists(ctx, w.db.DB, m, true)
	}
	why = fmt.Errorf("%s: the handler ended its own transaction: %w", w.store.Source, errors.Join(why, err))
	switch a := o.Action(); {
	case a == settle.ActionDrop, !marked && a != settle.ActionAck:
		return o
	case !marked:
		return settle.Retry(why)
	case a == settle.ActionAck:
		w.log.Warn("inbox: handler ended its own transaction", "hint", "return settle.Ack() to commit", "error", why)
		return o
	}
	// A redelivery would find the mark and be acknowledged with its work incomplete.
	return settle.DeadLetter(fmt.Errorf("%w; its partial work and the message's mark are committed, so a redrive would be skipped: complete the work manually; the handler returned %v", why, o))
}
