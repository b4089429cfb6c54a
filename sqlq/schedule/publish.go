package schedule

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file has the transaction that advances an entry's rows and publishes its messages.

// entryPatience limits the waits of a poll's publish. The entry is retried, as after any failure.
var entryPatience = database.Patience{Lock: 20 * time.Millisecond, Statement: defaultLockTimeout, Search: 100 * time.Millisecond}

// publication is the result of that transaction.
type publication struct {
	skipped  int            // the messages that were duplicates
	receipts []sqlq.Receipt // one for each message, or nil if the target gives none
}

// publish applies the changes and publishes msgs in one transaction. to is p.To or wraps it. publish returns
// an [*overtakenError] if a row has changed since it was read. To publish a message, ctx must come from
// scheduled.
func (r *runner) publish(ctx context.Context, p *entryState, to Target, changes []change, msgs []settle.Message) (publication, error) {
	result, headerErr := r.publishWithIDs(ctx, p, to, changes, msgs)
	if len(msgs) == 0 || msgs[0].Headers[headers.Entry] == nil || !mayRejectHeaders(p, headerErr) {
		return result, headerErr
	}
	result, err := r.publishWithIDs(ctx, p, to, changes, withoutInstants(msgs))
	if err == nil {
		r.warnedOfHeaders.Do(func() {
			r.Logger.WarnContext(ctx, "schedule: runs published without their headers", "entry", p.Name, "reason", headerErr,
				"hint", "InstantOf and the filter by schedule miss these jobs; let the target accept the x-settle-entry headers")
		})
	}
	return result, err
}

// mayRejectHeaders reports whether a publish that has failed with err may succeed without the entry's headers. A
// custom target need not mark its errors as permanent, so any of them counts after an earlier poll has failed too.
func mayRejectHeaders(p *entryState, err error) bool {
	if err == nil || isOvertaken(err) || errors.Is(err, errJobCrashed) || errors.Is(err, settle.ErrDuplicate) {
		return false
	}
	_, located := p.To.(interface{ Place() settle.Place })
	return settle.IsPermanent(err) || !located && p.failed > 0
}

// publishWithIDs is like publish, and asks a queue table for the ids of the jobs.
func (r *runner) publishWithIDs(ctx context.Context, p *entryState, to Target, changes []change, msgs []settle.Message) (publication, error) {
	queue, onTable := p.To.(sqlq.Queue)
	if !onTable || p.withoutIDs || len(msgs) == 0 {
		return r.commit(ctx, to, changes, msgs, "")
	}
	result, idErr := r.commit(ctx, to, changes, msgs, queue.Name())
	if !mayRejectIDs(r.table.DB, idErr) {
		return result, idErr
	}
	result, err := r.commit(ctx, to, changes, msgs, "")
	if err == nil {
		p.withoutIDs = true
		r.warnedOfIDs.Do(func() {
			r.Logger.WarnContext(ctx, "schedule: runs published without their job ids", "entry", p.Name, "reason", idErr,
				"hint", "the web UI shows no recent runs; to fix that, grant SELECT on the queue table and restart")
		})
	}
	return result, err
}

// mayRejectIDs reports whether a transaction that has failed with err may succeed if it reads no row ids.
// Reading them needs a privilege that publishing does not, and a rule or policy can prevent it.
func mayRejectIDs(db *database.Database, err error) bool {
	return !isOvertaken(err) && (isRejected(db, err) || errors.Is(err, errors.ErrUnsupported))
}

// commit runs the transaction of publish. If queue is not empty, it asks the queue of that name for receipts.
func (r *runner) commit(ctx context.Context, to Target, changes []change, msgs []settle.Message, queue string) (publication, error) {
	return r.commitIf(ctx, to, changes, msgs, queue, func(publication) error { return nil })
}

// commitIf is like commit, but rolls back if check rejects the result.
func (r *runner) commitIf(ctx context.Context, to Target, changes []change, msgs []settle.Message, queue string, check func(publication) error) (result publication, err error) {
	if located, ok := to.(interface{ Place() settle.Place }); ok {
		ctx = database.Line(r.table.DB).As(ctx, admission.Call{Class: admission.App, Table: tableOf(located.Place().Queue)})
	}
	err = database.CommitLimited(ctx, r.table.DB, func(ex driver.Execer) error {
		moving, cancel := database.Line(r.table.DB).Limit(ctx, r.lockTimeout)
		defer cancel()
		if err := r.move(moving, ex, changes...); err != nil {
			return err
		}
		if len(msgs) > 0 {
			if r.polling { // a few entries that wait would stop all others
				var err error
				if ex, err = database.Impatient(ctx, r.table.DB, ex, entryPatience); err != nil {
					return err
				}
			}
			report := &schema.PublishReport{Queue: queue}
			if queue != "" {
				report.Receipts = make([]sqlq.Receipt, len(msgs))
			}
			err := to.PublishIn(schema.WithReport(ctx, report), ex, msgs...)
			if result = (publication{int(report.Skips.Load()), report.Receipts}); err != nil {
				return err
			}
		}
		if err := check(result); err != nil {
			return err
		}
		return r.writeAfterwards(ctx, ex, changes, result)
	})
	return result, err
}
