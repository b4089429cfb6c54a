package inbox

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/sqlq/engine"
)

const (
	// purgeRows is how many marks one transaction deletes.
	purgeRows = 500
	// purgeEach is after how many messages the handlers of a process do so. It is less, so that the table does not grow.
	purgeEach = 250
	// purgePatience bounds that: a worker waits for it.
	purgePatience = 5 * time.Second
	// The time between two purges of a subscription is Options.Keep, within these bounds.
	minPurgeEvery, maxPurgeEvery = 100 * time.Millisecond, time.Minute
)

// purger counts messages up to the next purge.
type purger struct{ since atomic.Int64 }

func nowMicros() int64 { return time.Now().UnixMicro() }

// purgeSome deletes a few old marks now and then. What goes wrong with that is tried again after as many messages, and told.
func (b *Box[T]) purgeSome(ctx context.Context, t *table) {
	if b.o.Keep == 0 || b.purger.since.Add(1)%purgeEach != 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), purgePatience)
	defer cancel()
	_, err := b.purge(ctx, t, b.o.Keep)
	b.purgeFailed(err)
}

// purgeByTime deletes one batch of old marks now, so that a short-lived process purges too. It
// deletes the rest in the background, and again at intervals until stop is called.
func (b *Box[T]) purgeByTime(ctx context.Context) (stop func()) {
	if b.o.Keep == 0 {
		return func() {}
	}
	first, cancel := context.WithTimeout(ctx, purgePatience)
	defer cancel()
	var n int64
	t, err := b.open(first)
	if err == nil {
		n, err = b.purge(first, t, b.o.Keep)
	}
	b.purgeFailed(err)

	ctx, end := context.WithCancel(context.WithoutCancel(ctx))
	var loop sync.WaitGroup
	loop.Go(func() {
		ticker := time.NewTicker(min(max(b.o.Keep, minPurgeEvery), maxPurgeEvery))
		defer ticker.Stop()
		for due := n >= purgeRows; ; due = true {
			if due {
				if _, err := b.Purge(ctx, b.o.Keep); ctx.Err() == nil {
					b.purgeFailed(err)
				}
			}
			select {
			case <-ticker.C:
			case <-ctx.Done():
				return
			}
		}
	})
	return func() {
		end()
		loop.Wait()
	}
}

func (b *Box[T]) purgeFailed(err error) {
	if err != nil {
		b.waiting.log.Warn("inbox: purge failed; will retry", "error", err)
	}
}

// Purge deletes this consumer's ids that are older than olderThan, about 500 per transaction, and
// returns their number. A message that is redelivered afterwards is handled again.
func (b *Box[T]) Purge(ctx context.Context, olderThan time.Duration) (all int64, err error) {
	t, err := b.open(ctx)
	if err != nil {
		return 0, err
	}
	if olderThan < 0 {
		return 0, b.refuse("Purge", fmt.Sprintf("%v is negative", olderThan), "pass the minimum age of the ids to delete")
	}
	for {
		n, err := b.purge(ctx, t, olderThan)
		if all += n; err != nil || n == 0 {
			return all, b.explain("deleting old ids", err)
		}
	}
}

// purge deletes the oldest marks. It finds up to which time, and deletes up to that: an index serves both, and no list of ids is sent.
func (b *Box[T]) purge(ctx context.Context, t *table, olderThan time.Duration) (n int64, err error) {
	d, at := b.db.Dialect, t.Column(engine.RoleCreatedAt)
	column, mine := t.Q(engine.RoleCreatedAt), t.Q(engine.RoleGroup)+" = "+t.In(engine.RoleGroup, ":consumer")
	args := engine.Args{"consumer": b.o.Consumer, "now": nowMicros(), "ago": -olderThan.Microseconds()}
	old := d.First(fmt.Sprintf("SELECT %s AS a FROM %s WHERE %s AND %s < %s ORDER BY %s", column, t.Ref(), mine, column, d.Later(at, ":ago"), column), purgeRows)
	text, values, err := engine.Bind(d, fmt.Sprintf("SELECT %s FROM (%s) AS t", d.Out(engine.RoleLockedUntil, at, "max(a)"), old), args)
	if err != nil {
		return 0, err
	}
	rows, err := b.db.DB.Query(ctx, text, values...)
	if err != nil {
		return 0, err
	}
	var until any
	if rows.Next() {
		err = rows.Scan(&until)
	}
	if err := errors.Join(err, rows.Err(), rows.Close()); err != nil || until == nil {
		return 0, err
	}
	args["until"] = until
	text, values, err = engine.Bind(d, fmt.Sprintf("DELETE FROM %s WHERE %s AND %s <= %s", t.Ref(), mine, column, d.In(engine.RoleLockedUntil, at, ":until")), args)
	if err != nil {
		return 0, err
	}
	err = b.db.Batch(ctx, b.db.DB, func() []engine.Step {
		return []engine.Step{{SQL: text, Args: values, Touched: func(touched int64) { n = touched }}}
	})
	return n, err
}
