package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/internal/workflow/history"
)

// This file is the one wait for signals and messages. It reads the job's unread rows, and deletes the earliest in the
// commit that stores its value.

// forever is app.Forever.
const forever time.Duration = -1

const (
	maxCases = 100
	// longestWait is how long a job is snoozed at most for a signal, because a table cannot store every time.
	longestWait = 365 * 24 * time.Hour
)

// Case is one event that [First] waits for. The Into method of a [Signal] or a [Mailbox] returns it.
type Case struct {
	topic    steplog.Topic
	receiver workflow.Receiver
	set      func(received *steplog.Entry) error // with nil, it clears the target
}

// First waits for the earliest of up to 100 signals and mailboxes, and sets only the pointer of that case. If the
// timeout passes first, it sets none. Later runs get the same result.
//
//	var paid *Payment
//	var cancelled *Reason
//	err := job.First(ctx, "pay or cancel", 72*time.Hour, Paid.Into(&paid), Cancelled.Into(&cancelled))
//
// The earliest is the first that was inserted. The other cases, and all of them after a timeout, stay open: senders
// can send them, and a later wait can name them. Naming a signal that the job has received, or that a concurrent wait
// names, is an [ErrDuplicateStep].
//
// The timeout counts from the first call, and app.Forever means none. A signal counts if it was inserted before the
// deadline, however late the job runs. Any other negative timeout is a deadline in the past, so time.Until gives the
// right result for a time that has passed.
//
// First is a wait like [Sleep], so return its error. name is that of its step, and must differ from those of the
// signals. First returns a permanent [errors.ErrUnsupported] unless the job is in the table of an app.
func First(ctx context.Context, name string, timeout time.Duration, cases ...Case) error {
	return first(ctx, name, steplog.First, timeout, cases)
}

func first(ctx context.Context, name, kind string, timeout time.Duration, cases []Case) error {
	for _, one := range cases {
		if one.set != nil {
			_ = one.set(nil) // only decoding can fail
		}
	}
	return wait(ctx, name, kind, func(ctx context.Context, c *stepCall) error {
		job, err := c.stepper.execution.workflowForCases(cases)
		if err != nil {
			return err
		}
		entry := c.Entry
		if entry.At.IsZero() || entry.IsOpenAwait() {
			entry, err = c.await(ctx, job, timeout, cases)
		}
		if err != nil || entry.TimedOut {
			return err
		}
		from := cmp.Or(entry.From, entry.Name)
		i := slices.IndexFunc(cases, func(one Case) bool { return one.topic.Entry() == from })
		if i < 0 {
			return settle.Permanent(fmt.Errorf("%w: it has received %q, which is not among its cases; restore that case", ErrStepChanged, from))
		}
		return cases[i].set(&entry)
	})
}

// workflowForCases is like workflowFor, and checks the cases.
func (x *execution) workflowForCases(cases []Case) (job workflow.Job, err error) {
	if len(cases) == 0 || len(cases) > maxCases {
		return nil, settle.Permanent(fmt.Errorf("it has %d cases; pass 1 to %d, or use a mailbox", len(cases), maxCases))
	}
	for i, one := range cases {
		switch {
		case one.set == nil:
			return nil, settle.Permanent(errors.New("a case has no target; pass the address of a pointer to Into"))
		case slices.ContainsFunc(cases[:i], func(other Case) bool { return other.topic == one.topic }):
			return nil, settle.Permanent(fmt.Errorf("it names %q twice; remove one of the cases", one.topic.Entry()))
		}
		job, err = x.workflowFor(signalKey(one.receiver))
		if err = cmp.Or(workflow.Signal{Name: one.topic.Name, Round: one.topic.Round}.Check(), err); err != nil {
			return nil, err
		}
	}
	return job, nil
}

// await continues a wait that is not stored as over. It returns the stored entry once it is, and otherwise the error
// of a wait.
func (c *stepCall) await(ctx context.Context, job workflow.Job, timeout time.Duration, cases []Case) (steplog.Entry, error) {
	s := c.stepper
	s.receiving.Lock()
	defer s.receiving.Unlock()
	now := time.Now().UTC() // before the rows are read, so that the timeout overtakes none of them
	entry := c.Entry
	if entry.At.IsZero() {
		entry.At = now
		if entry.Until = now.Add(timeout); timeout == forever {
			entry.Until = steplog.Never
		}
	}
	var signals, mailboxes []string
	for _, one := range cases {
		if one.topic.Mailbox {
			mailboxes = append(mailboxes, one.topic.Entry())
		} else {
			signals = append(signals, one.topic.Entry())
		}
	}
	if entry.Kind == steplog.First {
		entry.Signals, entry.Mailboxes = signals, mailboxes
	}
	stored, err := c.Await(signals)
	switch {
	case err != nil:
		return entry, err
	case !entry.IsOpenAwait(): // the column held the signal of this Await
		return entry, c.store(ctx, history.Storing(entry))
	case stored.Name != "":
		name, round := steplog.SplitSignalName(stored.Name)
		entry = workflow.Signal{Name: name, Round: round, Value: stored.Value}.Ends(entry, now)
		return entry, c.store(ctx, history.Receiving(entry, true, ""))
	}
	signal, err := s.earliest(ctx, job, entry, cases)
	switch {
	case err != nil:
		return entry, err
	case signal != nil:
		entry = signal.Ends(entry, time.Now())
		c.linkSender(signal)
		return entry, c.store(ctx, history.Receiving(entry, !signal.Mailbox, signal.Row))
	case !now.Before(entry.Until):
		entry.TimedOut = true
		return entry, c.store(ctx, history.Storing(entry))

	// A deploy may have changed the cases, and only the stored ones wake the job.
	case c.Entry.At.IsZero(), !slices.Equal(entry.Awaited(), c.Entry.Awaited()):
		if err := c.store(ctx, history.Storing(s.Waiting(entry))); err != nil {
			return entry, err
		}
	}
	return entry, c.waitUntil(entry.Status(), now.Add(min(entry.Until.Sub(now), longestWait)), entry.Name)
}

// earliest returns the unread signal that ends a wait, or nil. It skips those that their delivery rejects.
func (s *stepper) earliest(ctx context.Context, job workflow.Job, wait steplog.Entry, cases []Case) (*workflow.Signal, error) {
	names := make([]string, len(cases))
	for i, one := range cases {
		names[i] = one.topic.Name
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	// Each read begins with the first row, because a lower id may have committed since the previous one.
	for limit := 1; ; limit *= 8 {
		var page []workflow.Signal
		err := s.retry(ctx, func(ctx context.Context) (err error) {
			page, err = job.Unread(ctx, names, limit)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("reading the job's signals: %w", err)
		}
		for _, signal := range page {
			i := slices.IndexFunc(cases, func(one Case) bool { return one.topic.Name == signal.Name && one.topic.Round == signal.Round })
			if i < 0 || signal.Replaced || signal.IsLateFor(wait) {
				continue
			}
			if signal, err := cases[i].receiver.Read(signal); err == nil {
				return &signal, nil
			}
		}
		if len(page) < limit {
			return nil, nil
		}
	}
}

// abandonSignals has the unread signals of a job that is about to complete dead-lettered now. Their own checks find
// that out too, but up to an hour later.
func (x *execution) abandonSignals() {
	job, err := x.workflow()
	if err != nil || !x.router.hasSignals.Load() {
		return
	}
	ctx, cancel := x.steps.Load().writeContext(x)
	defer cancel()
	if err := job.Abandon(ctx); err != nil {
		x.warnOnce("unread signals are dead-lettered late", "error", err)
	}
}
