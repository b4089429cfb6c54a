package inbox

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/purgepass"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

const (
	// purgeRows is the most marks that one transaction deletes.
	purgeRows = 500
	// purgeEach is the number of messages between two purges. A message has up to two marks, so
	// purging keeps up.
	purgeEach = 250
	// purgeTimeout limits a purge that blocks a worker or the start of a session.
	purgeTimeout = 5 * time.Second
	// The time between two purges of a subscription is Options.Keep, within these bounds.
	minPurgeEvery, maxPurgeEvery = 100 * time.Millisecond, time.Minute

	purgeFailure = "inbox: purge failed; will retry"
)

// purger is the state that the purges of an inbox share.
type purger struct {
	since atomic.Int64 // counts messages up to the next purge
	size  purgepass.Sizer
}

// purgeBriefly deletes about purgeRows old marks for a caller that waits, or fewer if that is slow. It
// reports whether old marks remain.
func (b *Box[T]) purgeBriefly(ctx context.Context, t *layout) (more bool, err error) {
	began := time.Now()
	for deleted := int64(0); deleted < purgeRows && time.Since(began) < purgeTimeout/2; {
		batch, err := b.purge(ctx, t, b.o.Keep, nil)
		if err != nil || batch.skipped > 0 || !batch.more {
			return batch.skipped > 0, err
		}
		deleted += batch.deleted
	}
	return true, nil
}

// purgeByCount deletes some old marks on every purgeEach-th call. It only logs a failure.
func (b *Box[T]) purgeByCount(ctx context.Context, t *layout) {
	if b.o.Keep == 0 || b.purger.since.Add(1)%purgeEach != 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), purgeTimeout)
	defer cancel()
	_, err := b.purgeBriefly(ctx, t)
	b.purgeFailed(err)
}

// purgeByTime deletes some old marks now, so that a short-lived process purges too. It
// deletes the rest in the background, and again at intervals until stop is called.
func (b *Box[T]) purgeByTime(ctx context.Context) (stop func()) {
	if b.o.Keep == 0 {
		return func() {}
	}
	first, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	var more bool
	t, err := b.open(first)
	if err == nil {
		more, err = b.purgeBriefly(first, t)
	}
	if ctx.Err() == nil {
		b.purgeFailed(err)
	}

	ctx, end := context.WithCancel(context.WithoutCancel(ctx))
	var loop sync.WaitGroup
	every := min(max(b.o.Keep, minPurgeEvery), maxPurgeEvery)
	purging := chore.Chore{
		Every: every, AtStart: more || b.db.Refuses(err), Source: b.Name(), Problem: "Deleting old ids keeps failing.",
		Logger: b.log, Log: chore.Messages{Level: slog.LevelWarn, Failed: purgeFailure},
	}
	var at purgePosition
	loop.Go(func() {
		purging.Run(ctx, func(ctx context.Context, round *chore.Round) error {
			if at.NextRound(every) || at.CheapToRepeat() {
				at = purgePosition{}
			}
			_, err := b.purgeFrom(ctx, b.o.Keep, &at)
			round.Pause = at.Pause(every)
			return err
		})
	})
	return func() {
		end()
		loop.Wait()
	}
}

func (b *Box[T]) purgeFailed(err error) {
	if err != nil {
		b.log.Warn(purgeFailure, "error", err)
	}
}

// Purge deletes this consumer's ids that are older than olderThan, up to 500 per transaction, and
// returns their number. A message that is redelivered afterwards is handled again.
//
// If a foreign key or trigger protects some ids, Purge deletes the others. It returns an error if the
// database raises one, or skips 500 ids or more. It logs a warning about fewer.
func (b *Box[T]) Purge(ctx context.Context, olderThan time.Duration) (all int64, err error) {
	return b.purgeFrom(ctx, olderThan, &purgePosition{Pass: purgepass.Pass{OneRound: true}})
}

// purgePosition is where a purge continues. The zero value is the beginning.
type purgePosition struct {
	purgepass.Pass
	after   any      // the time of the last batch; nil before the first
	pending []string // the ids of a rejected batch that have not been tried again
}

// purgeFrom deletes the old marks after a position, and advances it.
func (b *Box[T]) purgeFrom(ctx context.Context, olderThan time.Duration, at *purgePosition) (all int64, err error) {
	t, err := b.open(ctx)
	if err != nil {
		return 0, err
	}
	if olderThan < 0 {
		return 0, b.store.Reject("Purge", fmt.Sprintf("%v is negative", olderThan), "pass the minimum age of the ids to delete")
	}
	var skipped int64
	for more := true; more && err == nil && !at.Interrupted(); {
		var batch purged
		err = database.Paced(ctx, b.db, func() (err error) {
			if len(at.pending) > 0 {
				batch.deleted, err = b.purgePending(ctx, t, at)
			} else {
				batch, err = b.purgeNext(ctx, t, olderThan, at)
				more = batch.until != nil
			}
			return err
		})
		all += batch.deleted
		skipped += batch.skipped
	}
	err = cmp.Or(err, at.Rejection)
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

// purgeNext deletes the next batch of marks. If the database rejects it, its ids become pending.
func (b *Box[T]) purgeNext(ctx context.Context, t *layout, olderThan time.Duration, at *purgePosition) (purged, error) {
	batch, err := b.purge(ctx, t, olderThan, at.after)
	if batch.until == nil {
		return batch, err
	}
	var ids []string
	if b.db.Refuses(err) {
		query := fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %s", t.Q(schema.RoleKey), t.Ref(), b.marksAfter(t, at.after), b.marksUntil(t))
		args := schema.Args{"consumer": b.o.Consumer, "after": at.after, "until": batch.until}
		ids, err = b.markIDs(ctx, query, args)
	}
	if err == nil && !batch.partial {
		at.after = batch.until
		at.pending = ids
	}
	return batch, err
}

// purgePending deletes up to purgeRows pending marks, except those that the database rejects.
func (b *Box[T]) purgePending(ctx context.Context, t *layout, at *purgePosition) (deleted int64, err error) {
	ids := at.pending[:min(len(at.pending), purgeRows)]
	text := fmt.Sprintf("DELETE FROM %s WHERE %s AND %s = %s AND %s", t.Ref(), b.marksAfter(t, nil), t.Q(schema.RoleKey), t.In(schema.RoleKey, ":id"), b.marksUntil(t))
	steps := make([]driver.Step, len(ids))
	touched := make([]int64, len(ids))
	for i, id := range ids {
		if steps[i], err = b.store.Step(text, schema.Args{"consumer": b.o.Consumer, "id": id, "until": at.after}); err != nil {
			return 0, err
		}
		steps[i].Touched = func(n int64) { touched[i] = n }
	}
	op := database.Operation{DB: b.db, Name: "inbox purge", Table: b.store.Name, Logger: b.log}
	errs := op.Apart(len(ids), b.purger.size.Split(func(from, to int) error {
		_, err := b.purger.size.Measure(func() (int64, error) {
			return int64(to - from), b.db.Batch(ctx, b.db.DB, func() []driver.Step { return steps[from:to] })
		})
		return err
	}))
	for i, failed := range errs {
		switch {
		case failed == nil:
			deleted += touched[i]
		case b.db.Refuses(failed):
			at.Reject(failed)
		default:
			err = failed
		}
	}
	at.pending = at.pending[len(ids):]
	return deleted, err
}

// marksAfter returns the condition that a mark belongs to :consumer and, unless after is nil, is later
// than :after.
func (b *Box[T]) marksAfter(t *layout, after any) string {
	mine := t.Q(schema.RoleGroup) + " = " + t.In(schema.RoleGroup, ":consumer")
	if after == nil {
		return mine
	}
	return mine + " AND " + t.Q(schema.RoleCreatedAt) + " > " + b.db.Dialect.In(schema.RoleLockedUntil, t.Column(schema.RoleCreatedAt), ":after")
}

// marksUntil returns the condition that a mark is not later than :until.
func (b *Box[T]) marksUntil(t *layout) string {
	return t.Q(schema.RoleCreatedAt) + " <= " + b.db.Dialect.In(schema.RoleLockedUntil, t.Column(schema.RoleCreatedAt), ":until")
}

// errDeleteSkipped reports a deletion that left marks behind without an error.
var errDeleteSkipped = &settle.RefusedError{Reason: "a trigger, rule or policy of the table that skips the deletion"}

// purged is the result of deleting one batch of marks.
type purged struct {
	deleted int64
	skipped int64 // marks that the DELETE left behind without an error
	until   any   // the time of the last mark; nil if there were none
	partial bool  // other marks of that time have not been tried
	more    bool  // the search has found further old marks
}

// purge deletes the oldest marks that are later than after, which may be nil. It deletes up to the time
// of the last one, so that no list of ids is sent. If further marks have that time, as after a bulk
// insert, it deletes by id.
func (b *Box[T]) purge(ctx context.Context, t *layout, olderThan time.Duration, after any) (batch purged, err error) {
	rows := b.purger.size.Rows(purgeRows)
	for tried := []string(nil); ; {
		var found int
		var tied bool
		batch.until, found, tied, err = b.findMarks(ctx, t, olderThan, after, rows)
		if err != nil || found == 0 {
			return purged{}, err
		}
		batch.more = found > rows
		args := schema.Args{"consumer": b.o.Consumer, "after": after, "until": batch.until}
		marks := fmt.Sprintf("FROM %s WHERE %s AND %s", t.Ref(), b.marksAfter(t, after), b.marksUntil(t))
		var ids []string
		if tied {
			query := fmt.Sprintf("SELECT %s %s ORDER BY %s", t.Q(schema.RoleKey), marks, t.Q(schema.RoleCreatedAt))
			ids, err = b.markIDs(ctx, b.db.Dialect.First(query, rows), args)
			switch class := database.Classify(b.db, err); {
			case class.Answered && class.Recurs(): // deleting by time needs no privilege on the id
				database.WarnOnce(b.db, t.Ref(), "inbox: purging all ids of one time together", "error", err, "hint", "grant SELECT on the whole table")
				ids = nil
			case err != nil:
				return purged{}, err
			}
		}
		if len(ids) == 0 || slices.Contains(tried, ids[0]) { // only the time can move past marks that a trigger keeps
			batch.deleted, batch.skipped, err = b.deleteMarks(ctx, marks, args, int64(min(found, rows)))
			return batch, err
		}
		batch.deleted, err = b.purger.size.Measure(func() (int64, error) {
			return b.store.Write(ctx, "DELETE "+marks+" AND "+markAmong(t, ids, args), args)
		})
		if err != nil || batch.deleted > 0 {
			batch.partial = err == nil
			return batch, err
		}
		tried = ids
	}
}

// findMarks counts up to rows+1 old marks that are later than after. until is the time of the last of
// the first rows marks, and tied reports whether the next mark has that time too.
func (b *Box[T]) findMarks(ctx context.Context, t *layout, olderThan time.Duration, after any, rows int) (until any, found int, tied bool, err error) {
	d := b.db.Dialect
	at := t.Column(schema.RoleCreatedAt)
	column := t.Q(schema.RoleCreatedAt)
	old := d.First(fmt.Sprintf("SELECT %s AS a FROM %s WHERE %s AND %[1]s < %[4]s ORDER BY %[1]s", column, t.Ref(), b.marksAfter(t, after), d.Later(at, ":ago")), rows+1)
	query := fmt.Sprintf("SELECT %s, %s, count(*) FROM (SELECT a, row_number() OVER (ORDER BY a) AS n FROM (%s) AS o) AS t",
		d.Out(schema.RoleLockedUntil, at, fmt.Sprintf("max(CASE WHEN n <= %d THEN a END)", rows)), d.Out(schema.RoleLockedUntil, at, "max(a)"), old)
	args := schema.Args{"consumer": b.o.Consumer, "ago": -olderThan.Microseconds(), "after": after}
	var next any
	_, err = b.store.QueryRow(ctx, b.db.DB, query, args, &until, &next, &found)
	return until, found, found > rows && reflect.DeepEqual(until, next), err
}

// markIDs returns the ids that a query selects.
func (b *Box[T]) markIDs(ctx context.Context, query string, args schema.Args) (ids []string, err error) {
	err = b.store.Query(ctx, b.db.DB, query, args, func(rows driver.Rows) error {
		ids = append(ids, "")
		return rows.Scan(&ids[len(ids)-1])
	})
	return ids, err
}

// markAmong returns the condition that a mark has one of the ids, and adds them to args.
func markAmong(t *layout, ids []string, args schema.Args) string {
	list := make([]string, len(ids))
	for i, id := range ids {
		name := fmt.Sprint("id", i)
		args[name] = id
		list[i] = t.In(schema.RoleKey, ":"+name)
	}
	return t.Q(schema.RoleKey) + " IN (" + strings.Join(list, ", ") + ")"
}

// deleteMarks deletes the marks of a FROM clause, of which a search has found the given number.
func (b *Box[T]) deleteMarks(ctx context.Context, marks string, args schema.Args, found int64) (deleted, skipped int64, err error) {
	// Marks that remain may have been committed after the DELETE, while another process deleted the
	// ones that were found. They count as skipped only if a second DELETE leaves them all.
	for repeated := false; found > 0; repeated = true {
		var n int64
		_, err := b.purger.size.Measure(func() (_ int64, err error) {
			n, err = b.store.Write(ctx, "DELETE "+marks, args)
			if repeated && n == 0 { // the trigger has run for each of them
				return found, err
			}
			return n, err
		})
		deleted += n
		if err != nil || n >= found {
			return deleted, 0, err
		}
		if _, err := b.store.QueryRow(ctx, database.Primary(b.db), "SELECT count(*) "+marks, args, &found); err != nil {
			return deleted, 0, err
		}
		if repeated && n == 0 {
			return deleted, found, nil
		}
	}
	return deleted, 0, nil
}
