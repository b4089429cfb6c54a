package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file is for the person who looks after an outbox: what waits, what is
// set aside and why, and what is deleted.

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
// and in-flight ones are leased to a relay. Delayed records wait for their mark, a retry or their
// Delay. Dead ones were set aside. Age is how long the next record has been due; it grows if the
// relays fall behind.
func (b *Box) Depth(ctx context.Context) (settle.Depth, error) {
	if _, err := b.open(ctx, b.db.DB); err != nil {
		return settle.Depth{}, err
	}
	return engine.NewQueue(b.db, b.sideTable("", defaultLease)).Depth(ctx, stateAside)
}

// Count returns the exact number of unfinished records. It scans them all.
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

// Aside is a record that the relay dead-lettered.
type Aside struct {
	ID     string
	Key    string
	Sends  int    // the number of earlier sends and failed tries
	Reason string // why it was dead-lettered
}

// SetAside returns up to limit records that the relay dead-lettered, oldest first.
func (b *Box) SetAside(ctx context.Context, limit int) ([]Aside, error) {
	t, err := b.open(ctx, b.db.DB)
	if err != nil {
		return nil, err
	}
	side := t.side
	text := fmt.Sprintf("SELECT %s, coalesce(%s, ''), %s, coalesce(%s, '') FROM %s AS t WHERE t.%s = %s ORDER BY t.%s, t.%s",
		side.Out(schema.RoleID, "t"), side.Out(schema.RoleKey, "t"), side.Out(schema.RoleAttempt, "t"), side.Out(schema.RoleCause, "t"), side.Ref(),
		side.Q(schema.RoleGroup), side.In(schema.RoleGroup, ":aside"), side.Q(schema.RoleRetryAfter), side.Q(schema.RoleID))
	text = b.db.Dialect.First(text, max(limit, 0))
	var all []Aside
	err = b.store.Query(ctx, b.db.DB, text, schema.Args{}, func(rows driver.Rows) error {
		var a Aside
		var id any
		var next int64
		if err := rows.Scan(&id, &a.Key, &next, &a.Reason); err != nil {
			return err
		}
		a.ID, a.Sends = schema.IDText(id), int(max(next-2, 0)) // the claim that set it aside was counted, and sent nothing
		all = append(all, a)
		return nil
	})
	return all, b.explain("listing dead-lettered records", err)
}

// SendAgain redrives the dead-lettered records with the given ids, or all that the relay set aside
// if there are no ids. It returns their number. The records start again behind the current backlog,
// and no longer expire.
//
// With ids, it also accepts records that a consumer dead-lettered. If such a message is redriven at
// the broker too, only one of the copies is handled.
func (b *Box) SendAgain(ctx context.Context, ids ...string) (n int64, err error) {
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
	side, args := t.side, schema.Args{}
	which := t.in(":aside")
	if len(ids) > 0 {
		which = b.among(side, "", values, args) + also(t.in(":aside", ":dead"))
		if err := b.unmarkDead(ctx, t, values); err != nil {
			return 0, b.explain("clearing the processed mark of dead letters", err)
		}
	}
	unlimited := "" // who sends it again wants it handled, whatever time it had
	if side.Has(schema.RoleExpiresAt) {
		unlimited = ", " + side.Q(schema.RoleExpiresAt) + " = NULL"
	}
	n, err = b.store.Write(ctx, fmt.Sprintf("UPDATE %s SET %s = %s, %s = 1, %s = %s, %s = NULL, %s = NULL%s WHERE %s", side.Ref(),
		side.Q(schema.RoleGroup), t.state(":waiting"), side.Q(schema.RoleAttempt),
		side.Q(schema.RoleRetryAfter), b.db.Dialect.Now(side.Column(schema.RoleRetryAfter)),
		side.Q(schema.RoleCause), side.Q(schema.RoleLockedUntil), unlimited, which), args)
	if err == nil && n > 0 {
		b.Wake()
	}
	return n, b.explain("redriving records", err)
}

// unmarkDead clears the processed mark that early releases set on dead letters. The relay would
// take such a record for done and never send it. It reads first, so that redriving other records
// needs no UPDATE privilege on the table of records.
func (b *Box) unmarkDead(ctx context.Context, t *tables, ids []any) error {
	if t.aside {
		return nil
	}
	side, records, args := t.side, t.records, schema.Args{}
	at := records.Q(schema.RoleProcessedAt)
	which := fmt.Sprintf("%s IS NOT NULL AND %s IN (SELECT %s FROM %s WHERE %s)", at, records.Q(schema.RoleID),
		side.Q(schema.RoleID), side.Ref(), b.among(side, "", ids, args)+also(t.in(":dead")))
	marked := false
	err := b.store.Query(ctx, b.db.DB, fmt.Sprintf("SELECT 1 FROM %s WHERE %s", records.Ref(), which), args, func(driver.Rows) error {
		marked = true
		return nil
	})
	if err == nil && marked {
		_, err = b.store.Write(ctx, fmt.Sprintf("UPDATE %s SET %s = NULL WHERE %s", records.Ref(), at, which), args)
	}
	return err
}

// purgeRows is how many records one transaction of Purge deletes.
const purgeRows = 500

// Purge deletes the records that finished more than olderThan ago, in transactions of a few
// hundred, and returns their number. That includes records that expired or that a consumer dropped
// or dead-lettered, but not those set aside. It needs an index on ProcessedAt, which CreateTable
// creates for a new table.
func (b *Box) Purge(ctx context.Context, olderThan time.Duration) (int64, error) {
	t, err := b.open(ctx, b.db.DB)
	if err != nil {
		return 0, err
	}
	if olderThan < 0 {
		return 0, b.store.Reject("Purge", fmt.Sprintf("%v is negative", olderThan), "pass the minimum age of the records to delete")
	}
	var ends []ended
	for _, end := range []string{":done", ":dropped", ":dead", ":expired"} {
		ends = append(ends, ended{t.side, schema.RoleRetryAfter, t.in(end)})
	}
	if !t.aside {
		ends = append(ends, ended{t.records, schema.RoleProcessedAt, t.records.Q(schema.RoleProcessedAt) + " IS NOT NULL"})
	}
	var all int64
	var refused error // for one that the database does not delete
	for _, end := range ends {
		p := purge{Box: b, t: t, olderThan: olderThan, ended: end}
		for more := true; more; {
			var n int64
			n, more, err = p.some(ctx)
			if all += n; err != nil {
				return all, b.explain("purging marked records", err)
			}
		}
		refused = cmp.Or(refused, p.why)
	}
	if all > 0 {
		b.tell(Event{Kind: EventPurged, Records: int(all)})
	}
	return all, b.explain("purging marked records", refused)
}

// ended are the records that ended in one way: by a condition on the rows of one of the tables, and by the column that says when. Each end in the side
// table is looked for by itself, because the state comes first in its index.
type ended struct {
	of    *schema.Layout
	at    schema.Role
	which string
}

// purge is one way through the records that ended in one way, the oldest first.
type purge struct {
	*Box
	ended
	t         *tables
	olderThan time.Duration
	stays     any   // the id of the last one that the database did not delete
	why       error // of that
}

// some deletes the records of one transaction, of those that the database refuses to delete all others. It reports whether there may be more.
func (p *purge) some(ctx context.Context) (n int64, more bool, err error) {
	b, of, which := p.Box, p.of, p.which
	at, id, args := "t."+of.Q(p.at), "t."+of.Q(schema.RoleID), schema.Args{"ago": -p.olderThan.Microseconds()}
	if p.stays != nil { // go on behind it
		this := of.In(schema.RoleID, ":stays")
		args["stays"] = p.stays
		which += fmt.Sprintf(" AND (%s > %s OR %[1]s = %[2]s AND %[3]s > %[4]s)", at,
			fmt.Sprintf("(SELECT x.%s FROM %s AS x WHERE x.%s = %s)", of.Q(p.at), of.Ref(), of.Q(schema.RoleID), this), id, this)
	}
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND %s < %s ORDER BY %s, %s",
		of.Out(schema.RoleID, "t"), of.Ref(), which, at, b.db.Dialect.Later(of.Column(p.at), ":ago"), at, id)
	ids, err := b.ids(ctx, b.db.DB, b.db.Dialect.First(text, purgeRows), args)
	if err != nil || len(ids) == 0 {
		return 0, false, err
	}
	errs := b.db.Apart(len(ids), func(from, to int) error {
		some, err := b.remove(ctx, p.t, p.ended, ids[from:to])
		n += some
		return err
	})
	if n == 0 { // or the next page would be the same
		p.stays = ids[len(ids)-1]
	}
	for i, err := range errs {
		switch {
		case err == nil:
		case !b.db.Answered(err):
			return n, false, err
		default:
			p.stays, p.why = ids[i], b.refusal(err)
		}
	}
	return n, len(ids) == purgeRows, nil
}

// ids runs a query for ids.
func (b *Box) ids(ctx context.Context, ex driver.Execer, text string, args schema.Args) (ids []any, err error) {
	err = b.store.Query(ctx, ex, text, args, func(rows driver.Rows) error {
		var id any
		err := rows.Scan(&id)
		ids = append(ids, id)
		return err
	})
	return ids, err
}

// remove deletes those of some records that ended in one way and still have that end: somebody may have sent them again since they were found. It
// returns how many those were.
func (b *Box) remove(ctx context.Context, t *tables, end ended, ids []any) (n int64, err error) {
	for len(ids) > 0 {
		err := b.removeAll(ctx, t, end, ids)
		if err == nil {
			return int64(len(ids)), nil
		}
		if !errors.Is(err, errSwallowed) {
			return 0, err
		}
		args := schema.Args{}
		still, unread := b.ids(ctx, b.db.DB, fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", end.of.Out(schema.RoleID, "t"), end.of.Ref(), b.among(end.of, "t", ids, args)+also(end.which)), args)
		if unread != nil || len(still) == len(ids) {
			return 0, cmp.Or(unread, err)
		}
		ids = still
	}
	return 0, nil
}

// removeAll deletes records that have ended in one way, or none of them if one does not go: then the error is errSwallowed.
func (b *Box) removeAll(ctx context.Context, t *tables, end ended, ids []any) error {
	return b.db.Transact(ctx, b.db.DB, func(ex driver.Execer) error {
		for _, l := range []*schema.Layout{t.records, t.side} { // who marks a record, or takes its mark back, has its own row first
			args := schema.Args{}
			which := b.among(l, "", ids, args)
			if l == end.of {
				which += also(end.which)
			}
			gone, err := b.store.Exec(ctx, ex, fmt.Sprintf("DELETE FROM %s WHERE %s", l.Ref(), which), args)
			if err != nil {
				return err
			}
			if l == end.of && gone < int64(len(ids)) {
				return errSwallowed
			}
		}
		return nil
	})
}
