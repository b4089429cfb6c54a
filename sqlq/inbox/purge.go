package inbox

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

const (
	// purgeRows is how many marks one transaction deletes.
	purgeRows = 500
	// purgeEach is the number of messages between two purges. It is below purgeRows, so that
	// purging keeps up.
	purgeEach = 250
	// purgeTimeout limits a purge that blocks a worker or the start of a session.
	purgeTimeout = 5 * time.Second
	// The time between two purges of a subscription is Options.Keep, within these bounds.
	minPurgeEvery, maxPurgeEvery = 100 * time.Millisecond, time.Minute
)

// purger counts messages up to the next purge.
type purger struct{ since atomic.Int64 }

// purgeByCount deletes one batch of old marks on every purgeEach-th call. It only logs a failure.
func (b *Box[T]) purgeByCount(ctx context.Context, t *layout) {
	if b.o.Keep == 0 || b.purger.since.Add(1)%purgeEach != 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), purgeTimeout)
	defer cancel()
	_, _, err := b.purge(ctx, t, b.o.Keep, nil)
	b.purgeFailed(err)
}

// purgeByTime deletes one batch of old marks now, so that a short-lived process purges too. It
// deletes the rest in the background, and again at intervals until stop is called.
func (b *Box[T]) purgeByTime(ctx context.Context) (stop func()) {
	if b.o.Keep == 0 {
		return func() {}
	}
	first, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	var n int64
	t, err := b.open(first)
	if err == nil {
		n, _, err = b.purge(first, t, b.o.Keep, nil)
	}
	if ctx.Err() == nil {
		b.purgeFailed(err)
	}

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
		b.outages.log.Warn("inbox: purge failed; will retry", "error", err)
	}
}

// Purge deletes this consumer's ids that are older than olderThan, about 500 per transaction, and
// returns their number. A message that is redelivered afterwards is handled again. If a trigger
// protects some ids, Purge continues with later ones and returns an error.
func (b *Box[T]) Purge(ctx context.Context, olderThan time.Duration) (all int64, err error) {
	t, err := b.open(ctx)
	if err != nil {
		return 0, err
	}
	if olderThan < 0 {
		return 0, b.store.Reject("Purge", fmt.Sprintf("%v is negative", olderThan), "pass the minimum age of the ids to delete")
	}
	var kept error
	for until := any(nil); ; {
		var n int64
		n, until, err = b.purge(ctx, t, olderThan, until)
		all += n
		if until != nil && err != nil && b.db.Refuses(err) {
			kept = err
		} else if until == nil || err != nil {
			return all, b.store.Explain("deleting old ids", cmp.Or(err, kept))
		}
	}
}

// errDeleteSkipped reports a deletion that left marks behind without an error.
var errDeleteSkipped = &settle.RefusedError{Reason: "a trigger, rule or policy of the table that skips the deletion"}

// purge deletes the oldest marks that are later than after, which may be nil. It finds the time of
// the last one, deletes up to that time and returns it. An index serves both, and no list of ids is
// sent. The time is nil if there are no such marks.
func (b *Box[T]) purge(ctx context.Context, t *layout, olderThan time.Duration, after any) (n int64, until any, err error) {
	d, at := b.db.Dialect, t.Column(schema.RoleCreatedAt)
	column, mine := t.Q(schema.RoleCreatedAt), t.Q(schema.RoleGroup)+" = "+t.In(schema.RoleGroup, ":consumer")
	if after != nil {
		mine += " AND " + column + " > " + d.In(schema.RoleLockedUntil, at, ":after")
	}
	args := schema.Args{"consumer": b.o.Consumer, "ago": -olderThan.Microseconds(), "after": after}
	old := d.First(fmt.Sprintf("SELECT %s AS a FROM %s WHERE %s AND %s < %s ORDER BY %s", column, t.Ref(), mine, column, d.Later(at, ":ago"), column), purgeRows)
	var found, left int64
	_, err = b.store.QueryRow(ctx, b.db.DB, fmt.Sprintf("SELECT %s, count(*) FROM (%s) AS t", d.Out(schema.RoleLockedUntil, at, "max(a)"), old), args, &until, &found)
	if err != nil || until == nil {
		return 0, nil, err
	}
	args["until"] = until
	marks := fmt.Sprintf("FROM %s WHERE %s AND %s <= %s", t.Ref(), mine, column, d.In(schema.RoleLockedUntil, at, ":until"))
	n, err = b.store.Write(ctx, "DELETE "+marks, args)
	if err == nil && n < found { // another process may have deleted the rest
		if _, err = b.store.QueryRow(ctx, b.db.DB, "SELECT count(*) "+marks, args, &left); left > 0 {
			err = errDeleteSkipped
		}
	}
	return n, until, err
}
