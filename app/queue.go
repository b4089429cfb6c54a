package app

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// consumed is a queue of the app's table that this process consumes.
type consumed struct {
	sub         *settle.Subscription
	retention   settle.Service // nil if all jobs are kept
	deadLetter  string
	maxAttempts int
}

// Queue returns the named queue, whose jobs Run passes to the handlers of Router. workers is how many
// jobs run concurrently in this process. The dead-letter queue is name + ".dead".
//
// Call Queue once per name, before or while the app runs. Errors are returned by Run, or logged if it
// has begun. Enqueuing works without Run.
func (a *App[Q]) Queue(name string, workers int, options ...Option) Q {
	q := a.consumedQueue(name, options)
	handler := a.Router.Handler()
	a.addQueue(q, workers, defaultTimeout, options, handler, func(o settle.Options) *settle.Subscription {
		return a.Runtime.Handle(q, handler, o)
	})
	return q
}

// QueueTx is like [App.Queue] for a handler whose writes commit together with the ack. handleTx is the
// function of that name in the database's package:
//
//	router := job.NewTxRouter[pgx.Tx]()
//	job.WorkTx(router, Transfer, transfer)
//	transfers := app.QueueTx(a, "transfers", 4, postgres.HandleTx, router.Handler())
//
// SQLite allows one worker, and its default timeout is 10 s.
func QueueTx[Q Queue, Handler any](a *App[Q], name string, workers int,
	handleTx func(*settle.Runtime, Q, Handler, settle.Options) *settle.Subscription, handler Handler, options ...Option,
) Q {
	q := a.consumedQueue(name, options)
	a.addQueue(q, workers, a.txTimeout(), options, handler, func(o settle.Options) *settle.Subscription {
		return handleTx(a.Runtime, q, handler, o)
	})
	return q
}

// EnqueueOnly returns the named queue without consuming it in this process.
func (a *App[Q]) EnqueueOnly(name string) Q {
	t := a.table
	t.GroupValue = name
	q := a.db.Queue(t)
	a.noteEnqueued(name, q)
	return q
}

// consumedQueue returns the named queue with the options that belong to its table.
func (a *App[Q]) consumedQueue(name string, options []Option) Q {
	t := a.table
	t.GroupValue = name
	c := choose(options)
	if c.fair != nil {
		t.FairBy = string(*c.fair)
	}
	if c.weights != nil {
		t.FairWeights = c.weights
	}
	return a.db.Queue(t)
}

// StopQueue stops consuming a queue of Queue or QueueTx in this process, as [settle.Subscription.Remove]
// does. Its jobs stay in the table, and it may be added again. If ctx ends first, call StopQueue again.
// An unknown name has no effect.
func (a *App[Q]) StopQueue(ctx context.Context, name string) error {
	a.queuesMu.Lock()
	c := a.queues[name]
	a.queuesMu.Unlock()
	if c == nil {
		return nil
	}
	var err error
	if c.retention != nil {
		err = a.Runtime.Remove(ctx, c.retention)
	}
	err = errors.Join(err, c.sub.Remove(ctx))
	a.queuesMu.Lock()
	defer a.queuesMu.Unlock()
	if ctx.Err() == nil && a.queues[name] == c {
		delete(a.queues, name)
	}
	return err
}

// addQueue registers the handler and the retention of a queue.
func (a *App[Q]) addQueue(q Q, workers int, timeout time.Duration, options []Option, handler any, register registerFunc) {
	s, err := resolve(q, workers, defaults{timeout: timeout, keep: &a.keep, fair: true}, options)
	if err != nil {
		a.reject(err)
		return
	}
	name := q.Table().GroupValue
	a.queuesMu.Lock()
	_, exists := a.queues[name]
	if !exists {
		c := &consumed{sub: a.subscribe(s, handler, register), retention: retention(q, s), deadLetter: s.DeadLetter, maxAttempts: s.MaxAttempts}
		if c.retention != nil {
			a.Runtime.Add(c.retention)
		}
		a.queues[name] = c
	}
	a.queuesMu.Unlock()
	if exists {
		a.reject(&settle.ConfigError{Source: s.source, Setting: "Queue", Reason: "it was added already", Fix: "use EnqueueOnly to get the queue again, or StopQueue before changing its settings"})
	}
}

// txTimeout returns the default timeout of a handler that runs in a transaction.
func (a *App[Q]) txTimeout() time.Duration {
	if !a.db.Database().OneWriter {
		return defaultTimeout
	}
	if lease, ok := a.table.Form.(sqlq.Lease); ok && lease.For > 0 {
		return min(oneWriterTimeout, lease.For/3)
	}
	return oneWriterTimeout
}
