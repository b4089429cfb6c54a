package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file removes the data of records. An erased record keeps its row until it is purged, so that consumers
// still skip the copies of a marked one.

// ErrUnsent reports that the filter of an app's DeleteJobs matches records that a relay may still send. They may
// be business events instead of jobs, so DeleteJobs leaves them unchanged; see [Box.Erase].
var ErrUnsent = errors.New("the outbox has unsent records that match the filter")

// erasedBody replaces the body of an erased record. It is JSON, which every payload column accepts.
const erasedBody = `"erased"`

// Erase removes the body, headers, keys and last error of every record that matches a filter, and returns their
// number. It also marks the records, so that they are never sent again, and marking consumers skip their copies.
// The emptied rows stay until they are purged. A key with Unique.For is freed, unless its record was already
// marked or dropped; see [Box.ReleaseUnique]. Erase scans the whole records table.
//
// The filter selects as it does for jobs. ID and MessageID equal Message.ID, which defaults to the record's id. An
// empty filter is an error, and so are State, Failed, Final, AsOf and RowID, which describe the rows of a queue.
//
// Erase skips a record that is locked or leased to a relay, as it is during a send and until the retry of a
// failed one. It then erases the others, and returns an error that matches [sqlq.ErrInFlight]. Records are erased
// in transactions of up to 500, and the call can be repeated after any error.
func (b *Box) Erase(ctx context.Context, f sqlq.JobFilter) (int64, error) {
	return b.erase(ctx, nil, f)
}

// EraseIn is like [Box.Erase], but runs in the caller's transaction. After [sqlq.ErrInFlight], the transaction
// remains usable. After any other error, roll back.
func (b *Box) EraseIn(ctx context.Context, tx engine.Execer, f sqlq.JobFilter) (int64, error) {
	if tx == nil {
		return 0, fmt.Errorf("%s: the transaction is nil; pass one, or use Erase", b.name)
	}
	return b.erase(ctx, tx, f)
}

func (b *Box) erase(ctx context.Context, tx driver.Execer, f sqlq.JobFilter) (int64, error) {
	if b.invalid != nil {
		return 0, b.invalid
	}
	e := &erasure{Box: b, tx: tx, marks: true}
	finished, unfinished, err := e.find(ctx, f)
	if err == nil {
		err = e.eraseAll(ctx, append(unfinished, finished...)) // a relay may be about to send the first
	}
	return e.erased, err
}

// searchForErasure is the SearchForErasure of a [database.Outbox].
func (b *Box) searchForErasure(ctx context.Context, tx driver.Execer, f sqlq.JobFilter) (finish func(context.Context) error, err error) {
	e := &erasure{Box: b, tx: tx}
	finished, unfinished, err := e.find(ctx, f)
	if e.t == nil && b.isMissing(ctx, cmp.Or(tx, driver.Execer(b.db.DB)), err) {
		return func(context.Context) error { return nil }, nil
	}
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error {
		// Deleting a job erases its record. Any other unfinished record fails the call even if it has been sent
		// since, because its job may have reached the table after the search for jobs.
		for part := range slices.Chunk(unfinished, eraseRows) {
			blank, err := e.blankAmong(ctx, e.reader(), part)
			if err != nil {
				return b.explain("reading records", err)
			}
			e.unsent = append(e.unsent, without(part, blank)...)
		}
		err := e.eraseAll(ctx, finished)
		if len(e.unsent) == 0 || err != nil && !errors.Is(err, sqlq.ErrInFlight) {
			return err
		}
		return errors.Join(err, fmt.Errorf("%s: %w (%d, such as record %s); they may be business events, so they were not changed; "+
			"let the relay finish them or pass the filter to Box.Erase, and repeat the call", b.name, ErrUnsent, len(e.unsent), schema.IDText(e.unsent[0])))
	}, nil
}

// erasure is one call that erases records by a filter.
type erasure struct {
	*Box
	t  *tables
	tx driver.Execer // the caller's transaction, or nil
	// marks reports that the records are marked too. Otherwise only finished records are erased.
	marks bool

	erased int64
	unsent []any // the ids of the unfinished records that were spared
}

// reader returns where a search runs, which must not miss a record.
func (e *erasure) reader() driver.Execer { return cmp.Or(e.tx, database.Primary(e.db)) }

// find reads the tables, and returns the ids of the records that match a filter.
func (e *erasure) find(ctx context.Context, f sqlq.JobFilter) (finished, unfinished []any, err error) {
	if e.t, err = e.open(ctx, cmp.Or(e.tx, driver.Execer(e.db.DB))); err != nil {
		return nil, nil, err
	}
	withHeaders := e.t.records
	if !withHeaders.Has(schema.RoleHeaders) {
		withHeaders = e.t.side
	}
	filter, err := admin.NewRecordFilter(e.name, withHeaders, f)
	if err != nil {
		return nil, nil, err
	}
	finished, unfinished, err = e.search(ctx, filter)
	return finished, unfinished, e.explain("searching records", err)
}

const (
	lockPatience = time.Second // how long a record that is in flight is tried again
	lockPause    = 20 * time.Millisecond
)

// eraseAll erases records. It tries those in flight again for a short time, because most locks and leases are brief.
func (e *erasure) eraseAll(ctx context.Context, ids []any) error {
	var until time.Time
	for {
		var busy []any
		for part := range slices.Chunk(ids, eraseRows) {
			step, err := e.eraseStep(ctx, part)
			if err != nil {
				return e.explain("erasing records", err)
			}
			e.erased += int64(len(step.erased))
			e.unsent = append(e.unsent, step.unsent...)
			busy = append(busy, step.busy...)
		}
		if until.IsZero() {
			until = time.Now().Add(lockPatience)
		}
		switch ids = busy; {
		case len(ids) == 0:
			return nil
		case time.Now().After(until):
			return fmt.Errorf("%s: %d records, such as %s, are locked or leased to a relay, and were not erased; repeat the call: %w",
				e.name, len(ids), schema.IDText(ids[0]), sqlq.ErrInFlight)
		case !ctxtime.Sleep(ctx, lockPause):
			return context.Cause(ctx)
		}
	}
}

// erasedStep has the ids of one transaction by their outcome. Records that are gone are left out.
type erasedStep struct{ erased, unsent, busy []any }

func (e *erasure) eraseStep(ctx context.Context, ids []any) (step erasedStep, err error) {
	if err := ctx.Err(); err != nil {
		return step, err
	}
	if e.tx != nil {
		return e.eraseIn(database.StatementContext(ctx, e.db), e.tx, ids)
	}
	defer database.ClearCounts(ctx, e.db)
	err = database.Paced(ctx, e.db, func() error {
		return database.CommitLimited(ctx, e.db, func(tx driver.Execer) (err error) {
			step, err = e.eraseIn(database.StatementContext(ctx, e.db), tx, ids)
			return err
		})
	})
	return step, err
}

// eraseIn erases the records that it can lock, and decides by their state under that lock.
func (e *erasure) eraseIn(ctx context.Context, tx driver.Execer, ids []any) (step erasedStep, err error) {
	records, err := e.lockFree(ctx, tx, e.t.records, ids)
	if err != nil {
		return step, err
	}
	states, err := e.lockFree(ctx, tx, e.t.side, ids)
	if err != nil {
		return step, err
	}
	current, err := e.readByID(ctx, tx, ids, 0)
	if err != nil {
		return step, err
	}
	var erased []*storedRecord
	for _, r := range current {
		switch id := schema.IDText(r.id); {
		case !e.marks && !r.finished(): // it has been redriven
			step.unsent = append(step.unsent, r.id)
		case !records[id], r.state != "" && !states[id], r.claimed && !r.marked:
			step.busy = append(step.busy, r.id)
		default:
			step.erased = append(step.erased, r.id)
			erased = append(erased, r)
		}
	}
	if len(step.erased) == 0 {
		return step, nil
	}
	if err := e.end(ctx, tx, step.erased); err != nil {
		return step, err
	}
	if err := e.blank(ctx, tx, e.t, step.erased); err != nil {
		return step, err
	}
	if err := e.deleteHolds(ctx, tx, e.t, erased); err != nil {
		return step, err
	}
	blank, err := e.blankAmong(ctx, tx, step.erased)
	if err == nil && len(blank) < len(step.erased) {
		err = errSuppressed
	}
	return step, err
}

// lockFree locks the rows that no other transaction has locked, and returns their ids.
func (e *erasure) lockFree(ctx context.Context, tx driver.Execer, l *schema.Layout, ids []any) (map[string]bool, error) {
	args := schema.Args{}
	text := fmt.Sprintf("SELECT %s FROM %s WHERE %s", l.Out(schema.RoleID, "t"), schema.TableByID(l), e.among(l, "t", ids, args))
	if !e.db.OneWriter {
		text += " FOR UPDATE SKIP LOCKED"
	}
	locked, err := e.ids(ctx, tx, text, args)
	set := make(map[string]bool, len(locked))
	for _, id := range locked {
		set[schema.IDText(id)] = true
	}
	return set, err
}

// end makes sure that no relay sends locked records, which are about to lose their bodies.
func (e *erasure) end(ctx context.Context, tx driver.Execer, ids []any) error {
	t := e.t
	args := schema.Args{"reason": nil}
	inSide := e.among(t.side, "", ids, args)
	var texts []string
	switch {
	case !e.marks:
		// Of the finished records, only a dead one can be redriven. It is not marked, because a consumer
		// must still handle a business event that is redriven at the broker.
		texts = []string{fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s", t.side.Ref(), t.side.Q(schema.RoleGroup), t.state(":dropped"), inSide+andUnindexed(t.in(":dead")))}
	case t.marksInSide:
		texts = []string{t.finishInSide(e.db.Dialect, ":done", inSide)}
	default:
		texts = []string{t.markRecords(e.db.Dialect, t.records.Among("")), fmt.Sprintf("DELETE FROM %s WHERE %s", t.side.Ref(), inSide)}
	}
	for _, text := range texts {
		if _, err := e.store.Exec(ctx, tx, text, args); err != nil {
			return err
		}
	}
	return nil
}

// blankAmong returns which of up to eraseRows records are erased.
func (e *erasure) blankAmong(ctx context.Context, ex driver.Execer, ids []any) (map[string]bool, error) {
	records, err := e.readByID(ctx, ex, ids, len(erasedBody)+1)
	blank := make(map[string]bool)
	for _, r := range records {
		if r.blank() {
			blank[schema.IDText(r.id)] = true
		}
	}
	return blank, err
}

// without returns the ids that are not in a set.
func without(ids []any, set map[string]bool) []any {
	return slices.DeleteFunc(slices.Clone(ids), func(id any) bool { return set[schema.IDText(id)] })
}

// blank removes the bodies, headers, keys and errors of records from both tables.
func (b *Box) blank(ctx context.Context, tx driver.Execer, t *tables, ids []any) error {
	for _, l := range []*schema.Layout{t.records, t.side} {
		var set []string
		for _, c := range []struct {
			role  schema.Role
			value string
		}{{schema.RolePayload, erasedBody}, {schema.RoleHeaders, "{}"}, {schema.RoleKey, ""}, {schema.RoleUnique, ""}, {schema.RoleCause, ""}} {
			switch column := l.Column(c.role); {
			case !l.Has(c.role) || column.ReadOnly:
			case c.role == schema.RoleCause && l == t.records: // there, the role is the destination
			case c.role != schema.RolePayload && !column.NotNull:
				set = append(set, l.Q(c.role)+" = NULL")
			case c.role != schema.RoleKey || column.Kind == schema.KindText:
				set = append(set, l.Q(c.role)+" = "+l.In(c.role, b.db.Dialect.Literal(c.value)))
			}
		}
		if len(set) == 0 {
			continue
		}
		args := schema.Args{}
		text := fmt.Sprintf("UPDATE %s SET %s WHERE %s", l.Ref(), strings.Join(set, ", "), b.among(l, "", ids, args))
		if _, err := b.store.Exec(ctx, tx, text, args); err != nil {
			return err
		}
	}
	return nil
}
