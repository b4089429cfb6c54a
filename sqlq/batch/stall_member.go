package batch

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
)

// This file decides whether a pending member holds up its batch.

// repeatedFailures is the number of consecutive failures from which a member counts as failing even
// while its next attempt is due or running.
const repeatedFailures = 3

// examineMembers returns the evidence of the first member that is stuck, or nil.
func (c *stallCheck) examineMembers(ctx context.Context, b *idleBatch, refs []memberRef) (*Stall, error) {
	members, err := c.readMembers(ctx, "", refs)
	if err != nil {
		return nil, err
	}
	for _, m := range members {
		cause, err := c.whyStuck(ctx, &m, b.cutoff)
		if err != nil {
			return nil, err
		}
		if cause == "" {
			continue
		}
		text := fmt.Sprintf("Its member %s (%.100s) in the queue %q %s", m.ID, cmp.Or(m.Message.Type, "no type"), cmp.Or(m.Group, c.Table().Name), cause)
		return &Stall{Text: text, Job: m.ID, Queue: m.Group, Err: display.Cut(m.Cause, maxFailure)}, nil
	}
	return nil, nil
}

// whyStuck returns the rest of a sentence about a member that has been stuck since cutoff, or "".
func (c *stallCheck) whyStuck(ctx context.Context, m *Member, cutoff time.Time) (string, error) {
	failing := isFailing(m, cutoff)
	if !failing && (m.Status != sqlq.JobReady || m.Due.After(cutoff) || m.Published.After(cutoff)) {
		return "", nil
	}
	if c.reasons == nil {
		c.reasons = &waiting.Reader{Jobs: c.jobs, Shared: waiting.ReadShared(ctx, c.options.Control)}
	}
	reasons, err := c.reasons.Read(ctx, &sqlq.Job{Info: m.Info, Status: m.Status})
	if err != nil {
		return "", err
	}
	waits := "waits for " + waiting.Join(reasons) + "."
	switch {
	case failing:
		return fmt.Sprintf("is failing (attempts: %d), and %s Fix the cause and run the job now, or cancel the job.", m.Attempts, waits), nil
	case slices.ContainsFunc(reasons, func(r waiting.Reason) bool { return r.Kind == waiting.Pause }):
		return waits, nil
	}
	// A limit or busy workers also delay the members of a backlog that moves, which is no stall.
	a, err := c.activityOf(ctx, m.Group)
	isIdle := a.running == nil && (a.completed == nil || a.completed.Processed.Before(cutoff))
	if err != nil || !isIdle && !a.skips(m, c.now.Sub(cutoff)) {
		return "", err
	}
	return waits, nil
}

// isFailing reports whether the attempts of a member have failed since before cutoff.
func isFailing(m *Member, cutoff time.Time) bool {
	history := m.History
	if len(history) == 0 { // its worker keeps no record
		return m.Status == sqlq.JobRetrying && m.Attempts >= repeatedFailures && m.Published.Before(cutoff)
	}
	if m.Status == sqlq.JobRunning {
		if history[len(history)-1].Start.Before(cutoff) { // it has recovered, and runs for long
			return false
		}
		history = history[:len(history)-1]
	}
	var failures int
	var since time.Time
	for _, a := range slices.Backward(history) {
		if a.Outcome == "released" {
			continue
		}
		if a.Outcome != "retried" && a.Outcome != "" { // a crash leaves no outcome
			break
		}
		failures++
		since = a.Start.Add(a.Duration)
	}
	return failures > 0 && since.Before(cutoff) && (failures >= repeatedFailures || m.Status == sqlq.JobRetrying)
}

// queueActivity has the next ready, the first running and the last completed job of a queue. Each is
// nil if there is none.
type queueActivity struct{ ready, running, completed *sqlq.Job }

// skips reports whether a member is first in its queue, although a job that became due more than
// margin later has completed.
func (a queueActivity) skips(m *Member, margin time.Duration) bool {
	if a.ready == nil || a.ready.ID != m.ID || a.completed == nil || a.running != nil && !a.running.Due.After(m.Due) {
		return false
	}
	return a.completed.Final == sqlq.FinalSucceeded && a.completed.Message.Priority <= m.Message.Priority && a.completed.Due.Sub(m.Due) > margin
}

// activityOf reads the activity of a queue once per check. It reads the states in the order in which a
// job passes them, so that it misses none that moves on.
func (c *stallCheck) activityOf(ctx context.Context, queue string) (a queueActivity, err error) {
	if known, ok := c.activity[queue]; ok {
		return known, nil
	}
	first := func(state sqlq.JobState) *sqlq.Job {
		page, failed := c.queue("", queue).Jobs(ctx, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: state}, Limit: 1, Preview: 1})
		err = cmp.Or(err, failed)
		if len(page.Jobs) == 0 {
			return nil
		}
		return &page.Jobs[0]
	}
	a.ready = first(sqlq.JobReady)
	a.running = first(sqlq.JobRunning)
	a.completed = first(sqlq.JobCompleted)
	if err == nil {
		c.activity[queue] = a
	}
	return a, err
}
