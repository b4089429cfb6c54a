package inbox

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/symptom"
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
	_, err := b.purge(ctx, t, b.o.Keep, nil)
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
	var batch purged
	t, err := b.open(first)
	if err == nil {
		batch, err = b.purge(first, t, b.o.Keep, nil)
	}
	if ctx.Err() == nil {
		b.purgeFailed(err)
	}

	ctx, end := context.WithCancel(context.WithoutCancel(ctx))
	var loop sync.WaitGroup
	loop.Go(func() {
		ticker := time.NewTicker(min(max(b.o.Keep, minPurgeEvery), maxPurgeEvery))
		defer ticker.Stop()
		failures := symptom.NewReporter(ctx)
		defer failures.Set()
		for due := batch.deleted >= purgeRows || batch.skipped > 0; ; due = true {
			if due {
				_, err := b.Purge(ctx, b.o.Keep)
				failures.Result(b.Name(), "Deleting old ids keeps failing.", err)
				if ctx.Err() == nil {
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
		b.log.Warn("inbox: purge failed; will retry", "error", err)
	}
}

// Purge deletes this consumer's ids that are older than olderThan, about 500 per transaction, and
// returns their number. A message that is redelivered afterwards is handled again.
//
// If a trigger protects some ids, Purge continues with later ones. It returns an error if the trigger
// raises one, or skips 500 ids or more. It logs a warning about fewer.
func (b *Box[T]) Purge(ctx context.Context, olderThan time.Duration) (all int64, err error) {
	t, err := b.open(ctx)
	if err != nil {
		return 0, err
	}
	if olderThan < 0 {
		return 0, b.store.Reject("Purge", fmt.Sprintf("%v is negative", olderThan), "pass the minimum age of the ids to delete")
	}
	var batch purged
	var skipped int64
	var rejected error
	for {
		batch, err = b.purge(ctx, t, olderThan, batch.until)
		all += batch.deleted
		skipped += batch.skipped
		if batch.until != nil && err != nil && b.db.Refuses(err) {
			rejected = err
		} else if batch.until == nil || err != nil {
			break
		}
	}
	err = cmp.Or(err, rejected)
	switch {
	case err != nil, skipped == 0:
	case skipped >= purgeRows:
		err = errDeleteSkipped
	default:
		b.log.Warn("inbox: purge skipped protected ids", "source", b.store.Source, "ids", skipped,
			"hint", "a trigger, rule or policy of the table skips their deletion")
	}
	return all, b.store.Explain("deleting old ids", err)
}

// errDeleteSkipped reports a deletion that left marks behind without an error.
var errDeleteSkipped = &settle.RefusedError{Reason: "a trigger, rule or policy of the table that skips the deletion"}

// purged is the result of deleting one batch of marks.
type purged struct {
	deleted int64
	skipped int64 // marks that the DELETE left behind without an error
	until   any   // the time of the last mark; nil if there were none
}

// purge deletes the oldest marks that are later than after, which may be nil. It finds the time of
// the last one and deletes up to that time. An index serves both, and no list of ids is sent.
func (b *Box[T]) purge(ctx context.Context, t *layout, olderThan time.Duration, after any) (batch purged, err error) {
	d := b.db.Dialect
	at := t.Column(schema.RoleCreatedAt)
	column := t.Q(schema.RoleCreatedAt)
	mine := t.Q(schema.RoleGroup) + " = " + t.In(schema.RoleGroup, ":consumer")
	if after != nil {
		mine += " AND " + column + " > " + d.In(schema.RoleLockedUntil, at, ":after")
	}
	args := schema.Args{"consumer": b.o.Consumer, "ago": -olderThan.Microseconds(), "after": after}
	old := d.First(fmt.Sprintf("SELECT %s AS a FROM %s WHERE %s AND %s < %s ORDER BY %s", column, t.Ref(), mine, column, d.Later(at, ":ago"), column), purgeRows)
	var found int64
	_, err = b.store.QueryRow(ctx, b.db.DB, fmt.Sprintf("SELECT %s, count(*) FROM (%s) AS t", d.Out(schema.RoleLockedUntil, at, "max(a)"), old), args, &batch.until, &found)
	if err != nil || batch.until == nil {
		return purged{}, err
	}
	args["until"] = batch.until
	marks := fmt.Sprintf("FROM %s WHERE %s AND %s <= %s", t.Ref(), mine, column, d.In(schema.RoleLockedUntil, at, ":until"))
	// Marks that remain may have been committed after the DELETE, while another process deleted the
	// ones that were found. They count as skipped only if a second DELETE leaves them all.
	for repeated := false; found > 0; repeated = true {
		deleted, err := b.store.Write(ctx, "DELETE "+marks, args)
		batch.deleted += deleted
		if err != nil || deleted >= found {
			return batch, err
		}
		if _, err := b.store.QueryRow(ctx, b.db.DB, "SELECT count(*) "+marks, args, &found); err != nil {
			return batch, err
		}
		if repeated && deleted == 0 {
			batch.skipped = found
			break
		}
	}
	return batch, nil
}
