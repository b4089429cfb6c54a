package schedule

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file implements Entry.RunOnStart. An additional row, the start row, stores when an entry last ran
// at a start. The process that advances it publishes the message in the same transaction. The time that
// it replaces names the run, so a new start row has a random time in the past.

const (
	// startPrefix begins the id of a start row, and of all other bookkeeping rows. No result of escape
	// begins with it, so no scheduler takes such a row for an entry's own or for a sibling.
	startPrefix = `\start `
	// startWindow is how long one run serves the processes that start after it.
	startWindow = time.Minute
)

func startID(e *Entry) string { return startPrefix + escape(e.Name) }

// startAttempt is the progress of an entry's run at start within one poll.
type startAttempt struct {
	msgs    []settle.Message // nil until Message has returned
	grouped *startOutcome    // nil unless a group has committed the run
	failed  *fallback.Group  // nil unless a group has failed to commit it
}

// startMessages returns the message of the run at start. It calls Message once per poll.
func (p *entryState) startMessages(now time.Time) (_ []settle.Message, err error) {
	if p.attempt.msgs == nil {
		p.attempt.msgs, err = p.messages([]time.Time{now})
	}
	return p.attempt.msgs, err
}

// runOnStart publishes the entry's run at start, unless this process or another has done so.
func (r *runner) runOnStart(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) error {
	defer func() { p.attempt = startAttempt{} }()
	if !p.RunOnStart || p.ranOnStart {
		return nil
	}
	err := r.publishStart(ctx, p, rows, now)
	if err != nil && !isOvertaken(err) {
		return r.table.Explain(fmt.Sprintf("publishing %q at start", p.Name), err)
	}
	p.ranOnStart = true
	return nil
}

func (r *runner) publishStart(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) error {
	if isPaused(rows, p.id) {
		r.logSkippedStart(ctx, p, "the entry is paused")
		return nil
	}
	id := startID(&p.Entry)
	known, exists := rows[id]
	if !exists {
		var err error
		if known, err = r.ensureRow(ctx, id, randomPast()); err != nil {
			return err
		}
	}
	if p.servedBy(known, now) {
		return nil
	}
	changes := p.startChanges(rows, known, now)
	if p.hasDueInstant(rows, now) { // that instant is the run at start
		_, err := r.publish(ctx, p, p.To, changes, nil)
		return err
	}
	msgs, err := p.startMessages(now)
	if err != nil {
		return err
	}
	ctx = r.scheduled(ctx, p, "start after "+string(known))
	result, err := r.publishStartJob(ctx, p, changes, msgs[0])
	if errors.Is(err, errJobCrashed) {
		r.logSkippedStart(ctx, p, errJobCrashed.Error())
		return r.apply(ctx, changes...)
	}
	if err != nil {
		return err
	}
	group := p.attempt.grouped
	if group == nil || group.skipped > 0 { // otherwise the group has woken the queue
		p.To.Wake()
	}
	if result.skipped > 0 { // restarts would otherwise displace the runs that have a job
		return nil
	}
	if group == nil {
		group = new(startOutcome)
	}
	group.unrecorded.RepeatPart(func() bool {
		marked := group.marked || r.markExtraRun(ctx, p, rows, now)
		return (group.recorded || r.recordRuns(ctx, p, rows, result.runs(msgs, TriggerStart, now))) && marked
	})
	return nil
}

// startChanges returns the changes that advance the entry's start row from known.
func (p *entryState) startChanges(rows map[string]stamp, known stamp, now time.Time) []change {
	return []change{{id: startID(&p.Entry), from: known, to: now}, pauseCheck(rows, p.id)}
}

// withStartKey returns m with the unique key of the entry's runs at start.
func (r *runner) withStartKey(p *entryState, m settle.Message) settle.Message {
	m.Unique.Key = "schedule-start-" + digest(r.table.Ref()+escape(p.Name))
	return m
}

// publishStartJob publishes m, unless the job of an earlier start is unfinished. A job that kills its
// process would otherwise add another at each restart.
func (r *runner) publishStartJob(ctx context.Context, p *entryState, changes []change, m settle.Message) (publication, error) {
	to := startTarget{p.To}
	if m.Unique != (settle.Unique{}) {
		// A duplicate needs no warning: a unique key is how an entry limits its runs at start.
		return r.publish(ctx, p, to, changes, []settle.Message{m})
	}
	keyed := r.withStartKey(p, m)
	var result publication
	var keyErr error
	if group := p.attempt.grouped; group != nil {
		result = group.publication
	} else {
		p.attempt.failed.RepeatPart(func() bool {
			result, keyErr = r.publish(ctx, p, to, changes, []settle.Message{keyed})
			return keyErr == nil
		})
	}
	if !r.mayRejectKey(keyErr, p.failed) {
		if keyErr != nil || result.skipped == 0 {
			return result, keyErr
		}
		switch r.retryHolder(ctx, p, keyed) {
		case holderLeft:
			r.logSkippedStart(ctx, p, "the job of an earlier start has not finished")
			return result, nil
		case holderMadeDue:
			return result, nil
		}
		// Custom SQL can finish a job without freeing its key, which must not prevent every later run at start.
		keyErr = fmt.Errorf("a finished job still holds the key %q; SQL that finishes a job must set its Unique column to NULL", keyed.Unique.Key)
		changes = nil // they are committed
	}
	result, err := r.publish(ctx, p, to, changes, []settle.Message{m})
	if err != nil {
		return result, err
	}
	r.Logger.WarnContext(ctx, "schedule: run at start published without a unique key", "entry", p.Name, "reason", keyErr,
		"hint", "each start adds a job, even if the previous one is unfinished; to prevent that, fix the reason")
	return result, nil
}

// mayRejectKey reports whether a publish that has failed with err may succeed without its unique key. An
// error that looks temporary counts only after an earlier poll has failed too.
func (r *runner) mayRejectKey(err error, failedPolls int) bool {
	if err == nil || isOvertaken(err) || errors.Is(err, errJobCrashed) || database.Blocked(r.table.DB, err) {
		return false
	}
	return settle.IsPermanent(err) || database.Classify(r.table.DB, err).Recurs() || failedPolls > 0
}

func (r *runner) logSkippedStart(ctx context.Context, p *entryState, reason string) {
	r.Logger.InfoContext(ctx, "schedule: run at start skipped", "entry", p.Name, "reason", reason)
}

var errJobCrashed = errors.New("a job of the same type was just dead-lettered after crashing its process")

// startTarget rejects a job whose predecessor this process has just dead-lettered for its crashes. After a
// slow restart, a consumer does so before the scheduler starts, which frees the key and would begin the
// crashes again.
type startTarget struct{ Target }

// PublishIn implements [Target]. It checks after the insert, because the key may be freed until then. A
// broker cannot roll back, so there it checks before.
func (t startTarget) PublishIn(ctx context.Context, tx driver.Execer, msgs ...settle.Message) error {
	if _, onBroker := t.Target.(backend.JobSource); onBroker && symptom.CrashedWithin(ctx, msgs[0].Type, startWindow) {
		return errJobCrashed
	}
	if err := t.Target.PublishIn(ctx, tx, msgs...); err != nil {
		return err
	}
	if slices.ContainsFunc(msgs, func(m settle.Message) bool { return symptom.CrashedWithin(ctx, m.Type, startWindow) }) {
		return errJobCrashed
	}
	return nil
}

// servedBy reports whether the run in a start row counts for this process too. A time that is invalid or
// far in the future does not, so it is overwritten.
func (p *entryState) servedBy(row stamp, now time.Time) bool {
	last, err := row.time()
	return err == nil && p.startedAt.Sub(last) < startWindow && last.Sub(now) < startWindow
}

// hasDueInstant reports whether a regular run of the entry is about to be published.
func (p *entryState) hasDueInstant(rows map[string]stamp, now time.Time) bool {
	siblings := p.siblings(rows, now)
	last, err := p.position(rows)
	if err != nil { // advance inserts a missing row, and reports an invalid one
		last = p.start(siblings, now)
	}
	slots, _ := due(p.When, p.Missed, last, now)
	return len(p.unpublished(rows, slots, siblings)) > 0
}
