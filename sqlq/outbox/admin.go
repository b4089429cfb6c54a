package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/purgepass"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file has the operator's calls: counting, listing, redriving and purging records.

// Counts holds the number of unfinished records in an outbox.
type Counts struct {
	Waiting  int // unsent, or sent and not yet marked
	SetAside int // dead-lettered by the relay
}

// Place returns the backend and table name that identify the outbox in metrics.
func (b *Box) Place() settle.Place {
	if b.db == nil {
		return settle.Place{}
	}
	return settle.Place{Broker: b.db.Dialect.Name(), Queue: b.table.Name, Schema: b.table.Schema}
}

// Depth returns the backlog, with each count capped at 100,000. Ready records are due to be sent,
// and in-flight ones are leased to a relay, which sends them or waits to try again. Delayed records wait
// for their mark or their Delay. Dead ones were set aside. Age is how long the oldest ready or in-flight
// record has been due, so it grows if the relays fall behind or the broker is unavailable; see
// [Box.SendError]. Use Depth for monitoring, and [Box.Count] for exact numbers.
func (b *Box) Depth(ctx context.Context) (settle.Depth, error) {
	oldest, err := b.oldestDue(ctx)
	if err != nil {
		return settle.Depth{}, err
	}
	d, err := engine.NewQueue(b.db, b.sideTable("", defaultLease)).Depth(ctx, stateAside)
	if err == nil {
		d.Age = new(oldest.age())
	}
	return d, err
}

// Count returns the exact number of unfinished records. It scans them all, so use [Box.Depth] for
// monitoring.
func (b *Box) Count(ctx context.Context) (Counts, error) {
	var c Counts
	t, err := b.open(ctx, b.db.DB)
	if err != nil {
		return c, err
	}
	state := t.side.Out(schema.RoleGroup, "t")
	text := fmt.Sprintf("SELECT %s, count(*) FROM %s AS t WHERE t.%s IN (%s, %s) GROUP BY t.%s", state, t.side.Ref(),
		t.side.Q(schema.RoleGroup), t.side.In(schema.RoleGroup, ":waiting"), t.side.In(schema.RoleGroup, ":aside"), t.side.Q(schema.RoleGroup))
	err = b.store.Query(ctx, b.db.DB, text, schema.Args{}, func(rows driver.Rows) error {
		var state string
		var n int
		if err := rows.Scan(&state, &n); err != nil {
			return err
		}
		switch state {
		case stateWaiting:
			c.Waiting = n
		case stateAside:
			c.SetAside = n
		}
		return nil
	})
	return c, b.explain("counting records", err)
}

// Redrive requeues the dead-lettered records with the given ids, or all that the relay set aside
// if there are no ids. It returns their number. The records start again behind the current backlog,
// and no longer expire.
//
// With ids, it also accepts records that a consumer dead-lettered. If such a message is redriven at
// the broker too, only one of the copies is handled.
func (b *Box) Redrive(ctx context.Context, ids ...string) (n int64, err error) {
	t, err := b.open(ctx, b.db.DB)
	if err != nil {
		return 0, err
	}
	values := make([]any, len(ids))
	for i, id := range ids {
		if values[i], err = t.side.Column(schema.RoleID).ParseID(id); err != nil {
			return 0, fmt.Errorf("%s: invalid record id %q: %w", b.name, id, err)
		}
	}
	side := t.side
	args := schema.Args{}
	which := t.in(":aside")
	if len(ids) > 0 {
		which = b.among(side, "", values, args) + andUnindexed(t.in(":aside", ":dead"))
		if err := b.unmarkDead(ctx, t, values); err != nil {
			return 0, b.explain("clearing the processed mark of dead letters", err)
		}
	}
	unlimited := "" // a redriven record no longer expires
	if side.Has(schema.RoleExpiresAt) {
		unlimited = ", " + side.Q(schema.RoleExpiresAt) + " = NULL"
	}
	update := fmt.Sprintf("UPDATE %s SET %s = %s, %s = 1, %s = %s, %s = NULL, %s = NULL%s", side.Ref(),
		side.Q(schema.RoleGroup), t.state(":waiting"), side.Q(schema.RoleAttempt),
		side.Q(schema.RoleRetryAfter), b.db.Dialect.Now(side.Column(schema.RoleRetryAfter)),
		side.Q(schema.RoleCause), side.Q(schema.RoleLockedUntil), unlimited)
	if _, ok := b.db.Dialect.(schema.InMemorySorter); ok && len(ids) == 0 {
		n, err = b.updateInParts(ctx, side, update, which, args)
	} else {
		n, err = b.store.Write(ctx, update+" WHERE "+which, args)
	}
	if err == nil && n > 0 {
		b.Wake()
	}
	return n, b.explain("redriving records", err)
}

// updateRows is the most rows that one statement of updateInParts changes.
const updateRows = 100

// updateInParts applies update to all rows that meet the condition which, in one transaction. It uses
// several statements, to limit the undo data of each. An updated row must no longer meet the condition.
func (b *Box) updateInParts(ctx context.Context, l *schema.Layout, update, which string, args schema.Args) (total int64, err error) {
	id := l.Q(schema.RoleID)
	part := b.db.Dialect.First(fmt.Sprintf("SELECT %s FROM %s WHERE %s", id, l.Ref(), which), updateRows)
	text := fmt.Sprintf("%s WHERE %s IN (%s)", update, id, part)
	err = database.TransactLimited(ctx, b.db, b.db.DB, func(ex driver.Execer) error {
		for {
			n, err := b.store.Exec(database.StatementContext(ctx, b.db), ex, text, args)
			total += n
			if err != nil || n < updateRows {
				return err
			}
		}
	})
	if err != nil {
		return 0, err
	}
	return total, nil
}

// unmarkDead clears the processed mark that early releases set on dead letters. The relay would
// treat such a record as finished and never send it. unmarkDead reads first, so that redriving
// other records needs no UPDATE privilege on the records table.
func (b *Box) unmarkDead(ctx context.Context, t *tables, ids []any) error {
	if t.marksInSide {
		return nil
	}
	side := t.side
	records := t.records
	args := schema.Args{}
	at := records.Q(schema.RoleProcessedAt)
	which := fmt.Sprintf("%s IS NOT NULL AND %s IN (SELECT %s FROM %s WHERE %s)", at, records.Q(schema.RoleID),
		side.Q(schema.RoleID), side.Ref(), b.among(side, "", ids, args)+andUnindexed(t.in(":dead")))
	marked := false
	err := b.store.Query(ctx, database.Primary(b.db), fmt.Sprintf("SELECT 1 FROM %s WHERE %s", records.Ref(), which), args, func(driver.Rows) error {
		marked = true
		return nil
	})
	if err == nil && marked {
		_, err = b.store.Write(ctx, fmt.Sprintf("UPDATE %s SET %s = NULL WHERE %s", records.Ref(), at, which), args)
	}
	return err
}

// purgeRows is the most records that one transaction of Purge deletes.
const purgeRows = 500

// Purge deletes the records that finished more than olderThan ago, in transactions of up to
// 500, and returns their number. That includes records that expired or that a consumer dropped
// or dead-lettered, but not those set aside. It needs an index on ProcessedAt, which CreateTable
// creates for a new table.
//
// If a foreign key or trigger protects some records, Purge deletes the others and returns the error.
func (b *Box) Purge(ctx context.Context, olderThan time.Duration) (int64, error) {
	return b.purgeFrom(ctx, olderThan, true, &purgePosition{Pass: purgepass.Pass{OneRound: true}})
}

// purgePosition is where a purge continues. The zero value is the beginning.
type purgePosition struct {
	purgepass.Pass
	after [6]any // for each finishedSet, the id of the last record that could not be deleted
}

// purgeFrom deletes the finished records after a position, and advances it. withReceipts also deletes
// their receipts.
func (b *Box) purgeFrom(ctx context.Context, olderThan time.Duration, withReceipts bool, at *purgePosition) (int64, error) {
	t, err := b.open(ctx, b.db.DB)
	if err != nil {
		return 0, err
	}
	if olderThan < 0 {
		return 0, b.store.Reject("Purge", fmt.Sprintf("%v is negative", olderThan), "pass the minimum age of the records to delete")
	}
	var marked *receipts
	if withReceipts {
		if marked, err = b.receiptsIfAny(ctx, b.db.DB, t); err != nil {
			return 0, err
		}
	}
	ends := []finishedSet{{t.side, schema.RoleRetryAfter, t.in(":done"), &olderThan, marked}}
	for _, end := range []string{":dropped", ":dead", ":expired", ":sent"} {
		ends = append(ends, finishedSet{t.side, schema.RoleRetryAfter, t.in(end), &olderThan, nil})
	}
	if !t.marksInSide {
		ends = append(ends, finishedSet{t.records, schema.RoleProcessedAt, t.records.Q(schema.RoleProcessedAt) + " IS NOT NULL", &olderThan, marked})
	}
	var all int64
	var failure error // the first failed deletion that is not a rejection
	for i, end := range ends {
		p := purge{Box: b, t: t, finishedSet: end, pass: &at.Pass, after: at.after[i]}
		for more := true; more && !at.Interrupted(); {
			var n int64
			err := database.Paced(ctx, b.db, func() (err error) {
				n, more, err = p.deletePage(ctx)
				return err
			})
			all += n
			at.after[i] = p.after
			if err != nil {
				return all, b.explain("purging marked records", err)
			}
		}
		failure = cmp.Or(failure, p.failure)
	}
	if all > 0 {
		b.emit(Event{Kind: EventPurged, Records: int(all)})
	}
	return all, b.explain("purging marked records", cmp.Or(failure, at.Rejection))
}

// finishedSet selects the records with one final state: which is a condition on the table of, and at is
// the column with the time. Each state of the side table is queried separately, because the state
// is the first column of its index.
type finishedSet struct {
	of        *schema.Layout
	at        schema.Role
	which     string
	olderThan *time.Duration // nil for any age
	receipts  *receipts      // nil if the records have none
}

// condition returns the condition that a row is in the set, and adds its parameters to args.
func (s finishedSet) condition(args schema.Args) string {
	if s.olderThan == nil {
		return s.which
	}
	args["ago"] = -s.olderThan.Microseconds()
	return fmt.Sprintf("%s AND %s < %s", s.which, s.of.Q(s.at), schema.DialectOf(s.of).Later(s.of.Column(s.at), ":ago"))
}

// purge is one round over a finishedSet, oldest first.
type purge struct {
	*Box
	finishedSet
	t       *tables
	after   any   // the id of the last record that could not be deleted
	failure error // the last error that may pass, such as a lock timeout
	pass    *purgepass.Pass
}

// deletePage deletes one page of records, and skips those that the database rejects. It reports whether
// there may be more.
func (p *purge) deletePage(ctx context.Context) (n int64, more bool, err error) {
	b := p.Box
	of := p.of
	args := schema.Args{}
	which := p.condition(args)
	at := "t." + of.Q(p.at)
	id := "t." + of.Q(schema.RoleID)
	if p.after != nil { // continue after that record
		this := of.In(schema.RoleID, ":stays")
		args["stays"] = p.after
		which += fmt.Sprintf(" AND (%s > %s OR %[1]s = %[2]s AND %[3]s > %[4]s)", at,
			fmt.Sprintf("(SELECT x.%s FROM %s AS x WHERE x.%s = %s)", of.Q(p.at), of.Ref(), of.Q(schema.RoleID), this), id, this)
	}
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s ORDER BY %s, %s", of.Out(schema.RoleID, "t"), of.Ref(), which, at, id)
	ids, err := b.ids(ctx, b.db.DB, b.db.Dialect.First(text, purgeRows), args)
	if err != nil || len(ids) == 0 {
		return 0, false, err
	}
	errs := b.operation(ctx, "outbox purge").Apart(len(ids), b.purgeSize.Split(func(from, to int) error {
		some, err := b.purgeSize.Measure(func() (int64, error) { return b.remove(ctx, p.t, p.finishedSet, ids[from:to]) })
		n += some
		return err
	}))
	if n == 0 && len(ids) == purgeRows { // otherwise the next page would be the same
		p.after = ids[len(ids)-1]
	}
	for i, err := range errs {
		switch {
		case err == nil:
		case !b.db.Answered(err):
			return n, false, err
		case b.db.Refuses(err):
			p.after = ids[i]
			p.pass.Reject(b.asRefused(err))
		default:
			p.after = ids[i]
			p.failure = b.asRefused(err)
		}
	}
	return n, len(ids) == purgeRows, nil
}

// ids returns the only column of a query.
func (b *Box) ids(ctx context.Context, ex driver.Execer, text string, args schema.Args) (ids []any, err error) {
	err = b.store.Query(ctx, ex, text, args, func(rows driver.Rows) error {
		var id any
		err := rows.Scan(&id)
		ids = append(ids, id)
		return err
	})
	return ids, err
}

// remove deletes the records among ids that are still in the set end, and returns their number.
// Some may have been redriven since they were selected.
func (b *Box) remove(ctx context.Context, t *tables, end finishedSet, ids []any) (n int64, err error) {
	for len(ids) > 0 {
		err := b.removeAll(ctx, t, end, ids)
		if err == nil {
			return int64(len(ids)), nil
		}
		if !errors.Is(err, errSuppressed) {
			return 0, err
		}
		args := schema.Args{}
		still, unread := b.ids(ctx, database.Primary(b.db), fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", end.of.Out(schema.RoleID, "t"), end.of.Ref(), b.among(end.of, "t", ids, args)+andUnindexed(end.condition(args))), args)
		if unread != nil || len(still) == len(ids) {
			return 0, cmp.Or(unread, err)
		}
		ids = still
	}
	return 0, nil
}

// removeAll deletes all the given records or none. It returns errSuppressed if one was not deleted.
func (b *Box) removeAll(ctx context.Context, t *tables, end finishedSet, ids []any) error {
	return database.TransactLimited(ctx, b.db, b.db.DB, func(ex driver.Execer) error {
		for _, l := range []*schema.Layout{t.records, t.side} { // the same lock order as marking and unmarking
			args := schema.Args{}
			which := b.among(l, "", ids, args)
			if l == end.of {
				which += andUnindexed(end.condition(args))
			}
			gone, err := b.store.Exec(ctx, ex, fmt.Sprintf("DELETE FROM %s WHERE %s", l.Ref(), which), args)
			if err != nil {
				return err
			}
			if l == end.of && gone < int64(len(ids)) {
				return errSuppressed
			}
		}
		if end.receipts == nil {
			return nil
		}
		return b.deleteReceipts(ctx, ex, end.receipts, ids)
	})
}
