package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/postgres"
)

const (
	controlTable = "bench_control"
	tableQueue   = "bench_jobs/bench" // the control name of the benchmarks' queue
)

// limitsParts returns the headline parts that measure shared limits.
func limitsParts() []part {
	const none = "no limit"
	contestants := func(prepare func(*sharedLimit) func(context.Context, int) (run, error)) []contestant {
		return []contestant{
			{name: "concurrency limit", prepare: limited(control.Limit{Concurrency: 1000}, prepare)},
			{name: "rate limit", prepare: limited(control.Limit{Rate: 1_000_000}, prepare)},
			{name: none, role: roleRaw, prepare: prepare(nil)},
		}
	}
	return []part{
		headlinePart(limitsSet, "postgres", aboutPostgres, comparison{
			name: "PostgreSQL, 100 workers", messages: 5000, base: none, contestants: contestants(limitedTable),
			work: "The limits are 1,000 concurrent handlers and 1,000,000 messages per second. The runtime without a limit has no `Control`.",
		}),
		headlinePart(limitsSet, "rabbit", aboutPostgresAndRabbit, comparison{
			name: "RabbitMQ quorum queue, 16 workers", messages: 6000, base: none, contestants: contestants(limitedQuorum),
			work: "The limits are the same, and are stored in PostgreSQL.",
		}),
		limitedKeysPart(),
	}
}

// sharedLimit is a limit and the control table that stores it. A nil *sharedLimit is no limit.
type sharedLimit struct {
	control *control.Control
	limit   control.Limit
	queue   string
}

// newSharedLimit creates a control table in PostgreSQL.
func newSharedLimit(ctx context.Context, limit control.Limit) (l *sharedLimit, end func(), err error) {
	db, err := postgresWithout(ctx, controlTable, postgres.Options{})
	if err != nil {
		return nil, nil, err
	}
	l = &sharedLimit{control: control.New(db, control.Options{Table: controlTable}), limit: limit}
	if err := l.control.CreateTable(ctx); err != nil {
		db.Close()
		return nil, nil, err
	}
	return l, func() { db.Close() }, nil
}

// set sets the limit on a queue.
func (l *sharedLimit) set(ctx context.Context, queue string) error {
	l.queue = queue
	return l.control.SetLimit(ctx, queue, l.limit)
}

// drain sets the limit on a queue and consumes its n messages.
func (l *sharedLimit) drain(ctx context.Context, queue string, n int, source settle.Source, options settle.Options) error {
	rt := new(settle.Runtime)
	if l != nil {
		rt.Control = l.control
		if err := l.set(ctx, queue); err != nil {
			return err
		}
	}
	return drain(ctx, rt, n, source, options, 0)
}

// check verifies that the runtime used the queue name that has the limit.
func (l *sharedLimit) check(ctx context.Context) error {
	q, err := l.control.Queue(ctx, l.queue)
	if err == nil && (!q.Known || len(q.Limits) != 1) {
		return fmt.Errorf("the limit did not apply to queue %q: %+v", l.queue, q)
	}
	return err
}

// limited gives each run a new control table in PostgreSQL.
func limited(limit control.Limit, prepare func(*sharedLimit) func(context.Context, int) (run, error)) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		l, end, err := newSharedLimit(ctx, limit)
		if err != nil {
			return run{}, err
		}
		r, err := prepare(l)(ctx, n)
		if err != nil {
			end()
			return run{}, err
		}
		return run{
			do:    r.do,
			check: func(ctx context.Context) error { return errors.Join(r.check(ctx), l.check(ctx)) },
			end: func() {
				r.end()
				end()
			},
		}, nil
	}
}

func limitedTable(l *sharedLimit) func(context.Context, int) (run, error) {
	return postgresDatabase.consume(standardTable(), func(ctx context.Context, t *queueTable, n int) error {
		return l.drain(ctx, tableQueue, n, t.queue, settle.Options{Workers: 100})
	})
}

func limitedQuorum(l *sharedLimit) func(context.Context, int) (run, error) {
	return consumeQuorum(func(queue string, n int) run {
		return configuredRabbit.withBroker(func(b *rabbit.Broker) run {
			return run{do: func(ctx context.Context) error {
				return l.drain(ctx, queue, n, &rabbit.QuorumQueue{Broker: b, Queue: queue}, settle.Options{Workers: 16, Prefetch: rabbitPrefetch / 2})
			}}
		})
	})
}

func aboutPostgresAndRabbit(ctx context.Context) (string, error) {
	database, err := aboutPostgres(ctx)
	if err != nil {
		return "", err
	}
	broker, err := aboutRabbit(ctx)
	return database + "; " + broker, err
}
