package settle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/panics"
)

// This file watches for work that is due and does not complete, or keeps failing. It passes what the
// runtime sees to package internal/ops/symptom, which has the rules, and logs the findings.

// Attention sets when a [Symptom] is reported. A zero field of Options.Attention takes its value from
// Runtime.Attention, and then the default. It never affects how messages are handled.
type Attention struct {
	// After is how long a symptom must last. The default is 3 minutes.
	After time.Duration
	// LongestRun is the longest time that a healthy handler runs. By default, a handler may use its
	// timeout. One without a timeout counts as hung once it has run for After, and for three times as
	// long as any earlier run of its type. Until ten of those have completed, it has at least an hour.
	// The default does not apply while a job keeps changing its progress or storing steps.
	// LongestRun is also how long the messages of a type may keep snoozing while none completes.
	LongestRun time.Duration
	// FailureRate is the part of a job type's attempts that must fail, up to 1. The default is 0.5.
	FailureRate float64
	// Disabled exempts the queue, or the whole runtime, in the log, the web UI, the settle command and
	// the alert rules.
	Disabled bool
}

var defaultAttention = Attention{After: symptom.DefaultAfter, FailureRate: .5}

// or returns a with its zero fields taken from b.
func (a Attention) or(b Attention) Attention {
	return Attention{
		After:       cmp.Or(a.After, b.After),
		LongestRun:  cmp.Or(a.LongestRun, b.LongestRun),
		FailureRate: cmp.Or(a.FailureRate, b.FailureRate),
		Disabled:    a.Disabled || b.Disabled,
	}
}

// check returns a ConfigError for each invalid field.
func (a Attention) check(source string) (errs []error) {
	if shortest := min(a.After, a.LongestRun); shortest < 0 {
		errs = append(errs, &ConfigError{
			Source: source, Setting: "Attention", Reason: fmt.Sprintf("%v is negative", shortest),
			Fix: "use zero for the default, or set Disabled",
		})
	}
	if !(a.FailureRate >= 0 && a.FailureRate <= 1) { // also rejects NaN
		errs = append(errs, &ConfigError{
			Source: source, Setting: "Attention", Reason: fmt.Sprintf("FailureRate %v is not between 0 and 1", a.FailureRate),
			Fix: "use a fraction, such as 0.2 for 20%",
		})
	}
	return errs
}

// Attention returns Options.Attention. Once Run has been called, the runtime's values and the defaults
// are applied.
func (sub *Subscription) Attention() Attention {
	sub.rt.mu.Lock()
	defer sub.rt.mu.Unlock()
	if sub.rt.execution == nil {
		return sub.options.Attention
	}
	return sub.options.Attention.or(sub.rt.execution.attention)
}

// Symptom is work of this process that is due and does not complete, or that keeps failing.
type Symptom struct {
	Kind         SymptomKind
	Source       string        // the name of the source or service
	Subscription *Subscription // nil for a service or a batch
	Name         string        // the job type or the batch ID; may be empty
	MessageID    string        // the Delivery.ID of an affected message; may be empty
	Since        time.Time     // approximate
	Text         string        // sentences for a person; the wording may change
	Err          error         // the last error, or nil
	Severity     Severity
}

// Severity says how soon a problem needs a person. docs/problems.md has the severity of each kind.
type Severity string

// The severities.
const (
	SeverityUrgent  Severity = "urgent"  // wake someone
	SeverityWarning Severity = "warning" // it can wait for working hours
	SeverityInfo    Severity = "info"    // it may be intended, and fails no check
)

// SymptomKind is the type of a [Symptom] or of another problem, such as "stalled". docs/problems.md lists
// the kinds, each with its condition and its remedy. Later releases may add kinds.
type SymptomKind = symptom.Kind

// Symptoms returns what needs attention in this process, as of a check within the last 15 s. The
// runtime also logs each symptom above SeverityInfo every 5 minutes, and Runtime.Control and package
// settleotel report them. Symptoms do not affect [Runtime.Ready].
// Symptoms is safe for concurrent use.
func (rt *Runtime) Symptoms() []Symptom {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return slices.Clone(rt.symptoms)
}

func (rt *Runtime) setSymptoms(all []Symptom) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.symptoms = all
}

const (
	checksPerAfter   = 12
	minCheckInterval = 50 * time.Millisecond
	symptomLogEvery  = 5 * time.Minute
	maxQueueSymptoms = 20 // per subscription
	maxDepthReads    = 8  // per check
	depthTimeout     = 4 * time.Second
	depthRest        = 200             // the pause after a depth query, in multiples of its duration
	loopDelay        = time.Second     // the longest snooze that counts as a loop
	plannedDelay     = 5 * time.Minute // a longer snooze is a plan, not a wait for a dependency
)

// watchSymptoms checks the subscriptions and services until the drain begins.
func (e *execution) watchSymptoms() {
	defer e.rt.setSymptoms(nil)
	var logged map[symptomKey]time.Time
	chore.Chore{Every: e.checkInterval()}.Run(e.ctx, func(ctx context.Context, round *chore.Round) error {
		subs := slices.DeleteFunc(e.rt.Subscriptions(), func(sub *Subscription) bool {
			return sub.options.Attention.Disabled || sub.removed.Err() != nil
		})
		if e.control == nil { // otherwise one process reads them for all
			readDepths(ctx, subs)
		}
		all := e.serviceSymptoms()
		for _, sub := range subs {
			all = append(all, sub.symptoms()...)
		}
		logged = logSymptoms(e.logger, all, logged)
		e.rt.setSymptoms(all)
		round.Pause = e.checkInterval()
		return nil
	})
}

func (e *execution) checkInterval() time.Duration {
	shortest := min(e.attention.After, defaultAttention.After)
	for _, sub := range e.rt.Subscriptions() {
		if own := sub.options.Attention.After; own > 0 {
			shortest = min(shortest, own)
		}
	}
	return max(shortest/checksPerAfter, minCheckInterval)
}

var depthTask = outage.Task{Name: "reading the backlog", Effect: "a stalled backlog is not detected"}

// readDepths reads the backlogs that are most overdue for a reading.
func readDepths(ctx context.Context, subs []*Subscription) {
	due := slices.DeleteFunc(slices.Clone(subs), func(sub *Subscription) bool {
		_, counts := sub.source.(DepthSource)
		return !counts || time.Now().Before(sub.depthDue) || sub.Status().State != StateOpen
	})
	slices.SortStableFunc(due, func(a, b *Subscription) int { return a.depthDue.Compare(b.depthDue) })
	for _, sub := range due[:min(len(due), maxDepthReads)] {
		began := time.Now()
		pause := sub.Attention().After / 3
		query, cancel := context.WithTimeout(countcache.AllowCapped(ctx, sub.Attention().After), depthTimeout)
		d, err := panics.Await(query, "Depth", func() (Depth, error) { return sub.source.(DepthSource).Depth(query, "") })
		cancel()
		sub.depthCheck.Record(ctx, sub.logger, depthTask, err)
		if err != nil { // the other symptoms need no depth
			sub.watch.DepthFailed(err)
			if !sub.depthCheck.Suspect() { // backing off earlier would delay the warning
				pause *= 5
			}
			sub.depthDue = began.Add(pause)
			return
		}
		sub.depthDue = began.Add(max(pause, depthRest*time.Since(began)))
		sub.watch.Observe(symptom.Counts(d).Depth(time.Now()), symptom.Peers{})
	}
}

// serviceSymptoms returns the findings of background work, including that of sources.
func (e *execution) serviceSymptoms() (all []Symptom) {
	found := e.board.Findings()
	for _, s := range e.rt.serviceList() {
		found = append(found, s.findings(e.attention.After)...)
	}
	for _, o := range e.observers {
		if checker, ok := o.(symptom.Checker); ok {
			found = append(found, checker.Findings(e.ctx)...)
		}
	}
	subs := e.rt.Subscriptions()
	for _, s := range symptomsOf(found, nil) {
		limits := e.attention
		i := slices.IndexFunc(subs, func(sub *Subscription) bool { return sub.name == s.Source })
		if i >= 0 && s.Kind != symptom.Service && s.Kind != symptom.Batch {
			s.Subscription = subs[i]
			limits = subs[i].Attention()
		}
		if !limits.Disabled && time.Since(s.Since) >= limits.After {
			all = append(all, s)
		}
	}
	return all
}

func (sub *Subscription) symptoms() []Symptom {
	var found []symptom.Finding
	limits := sub.Attention()
	status := sub.Status()
	if status.State != StateOpen && status.State != StatePaused {
		since := cmp.Or(sub.unavailableSince(status.Since), status.Since)
		if time.Since(since) >= limits.After {
			text := fmt.Sprintf("Receiving has failed for %v.", symptom.Elapsed(since, time.Now()))
			found = append(found, symptom.Finding{Kind: symptom.Failing, Since: since, Text: text, Err: status.Err})
		}
	}
	if isClosed(sub.opened) { // so its workers exist
		found = append(found, sub.watch.Check(sub.watchedState(limits, status))...)
	}
	all := symptomsOf(found, sub)
	return all[:min(len(all), maxQueueSymptoms)]
}

func (sub *Subscription) watchedState(limits Attention, status Status) symptom.State {
	state := symptom.State{
		Thresholds: symptom.Thresholds(limits),
		Workers:    sub.reg.Workers,
		Batch:      sub.reg.Batch,
		InFlight:   status.InWork,
		Held:       status.Held + status.Parked,
		Open:       status.State == StateOpen && !status.PauseRequested && !status.SharedPause,
		Limited:    status.Limited,
		Interval:   sub.reg.BatchWait + symptom.Interval(sub.options.Rate.PerSecond, sub.reg.Batch),
	}
	sub.mu.Lock()
	s := sub.session
	sub.mu.Unlock()
	state.Ordered = sub.lanes.key != nil || s != nil && (s.traits.Ordered || s.traits.Sequential)
	state.Calls = sub.runningCalls()
	for i, call := range state.Calls {
		state.Calls[i].Waits = sub.rt.execution.board.IsWaiting(call.Token)
	}
	return state
}

func (sub *Subscription) runningCalls() (calls []symptom.Call) {
	for _, w := range sub.workers {
		d := w.calling.Load()
		if d == nil {
			continue
		}
		call := symptom.Call{Token: d, Type: d.Type, ID: d.ID, Moves: record.Moves(d.Native), StoredSteps: record.StoredSteps(d.Native)}
		if at := time.Duration(d.state.handlerCtx.deadline.Load()).Abs(); at != 0 {
			call.Deadline = d.state.sess.epoch.Add(at)
		}
		calls = append(calls, call)
	}
	return calls
}

// symptomsOf converts the findings of sub, or of services if sub is nil. The oldest comes first.
func symptomsOf(found []symptom.Finding, sub *Subscription) (all []Symptom) {
	for _, f := range found {
		if sub != nil {
			f.Source = sub.name
		}
		all = append(all, Symptom{
			Kind: f.Kind, Source: f.Source, Subscription: sub, Name: f.Name, MessageID: f.MessageID,
			Since: f.Since, Text: f.Text, Err: f.Err, Severity: symptom.SeverityOf(f.Kind, Severity(f.Severity)),
		})
	}
	slices.SortFunc(all, func(a, b Symptom) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name))
	})
	return all
}

// symptomKey identifies a symptom across checks.
type symptomKey struct {
	kind         SymptomKind
	source, name string
}

func (k symptomKey) logArgs() []any {
	args := []any{"source", k.source, "kind", string(k.kind)}
	if k.name != "" {
		args = append(args, "name", k.name)
	}
	return args
}

// logSymptoms logs the symptoms that are new, due again or over. It takes and returns the time at which
// each was last logged.
func logSymptoms(logger *slog.Logger, all []Symptom, before map[symptomKey]time.Time) map[symptomKey]time.Time {
	logged := make(map[symptomKey]time.Time)
	for _, s := range all {
		if s.Severity == SeverityInfo {
			continue
		}
		key := symptomKey{s.Kind, s.Source, s.Name}
		logged[key] = cmp.Or(logged[key], before[key])
		if time.Since(logged[key]) < symptomLogEvery {
			continue
		}
		logged[key] = time.Now()
		args := append(key.logArgs(), "symptom", s.Text, "severity", string(s.Severity))
		if s.MessageID != "" {
			args = append(args, "id", s.MessageID)
		}
		if s.Err != nil {
			args = append(args, "error", s.Err)
		}
		logger.Warn("needs attention", append(args, "hint", "see docs/on-call.md")...)
	}
	for key := range before {
		if logged[key].IsZero() {
			logger.Info("symptom ended", key.logArgs()...)
		}
	}
	return logged
}

// completes reports whether v ends its message as intended. A drop does if it has no cause.
func (v *Verdict) completes() bool {
	return v.Action == ActionAck || v.Action == ActionEvent || v.Action == ActionDrop && v.Cause == nil
}

// watchDecision counts a decision that does not complete d. It cannot wait for the settlement, which a
// delay in the process may postpone for hours.
func (sub *Subscription) watchDecision(d *Delivery, made *decision) {
	v := &made.verdict
	s := symptom.Setback{Type: d.Type, ID: d.ID, Err: v.Cause, Delay: made.delay()}
	switch policy := d.state.policy.Load(); {
	case v.Action == ActionRetry, v.Action == ActionDeadLetter:
		s.Kind = symptom.FailingJobs
		s.Attempt = d.countedAttempt()
		s.Published = d.Published
		if t := &d.state.sess.traits; v.Action == ActionRetry && t.Ordered { // it may block its key
			s.Key = messageKey(d)
			s.Blocks = t.KeepsPosition && v.Delay > 0 || t.Sequential
		}
	case v.isDeferral(), errors.Is(v.Cause, ErrCancelled):
		return
	case v.Action == ActionDrop:
		s.Kind = symptom.Dropping
	case policy != nil && policy.Unknown:
		s.Kind = symptom.Unhandled
	case policy != nil && policy.AwaitsJob && v.Action == ActionSnooze:
		// This is no setback. If the job runs for too long, its own queue reports that.
	case s.Delay <= loopDelay:
		s.Kind = symptom.Looping
		s.Key = messageKey(d)
	case v.Action == ActionSnooze && s.Delay <= plannedDelay && record.Moves(d.Native) == 0: // a sleep stores a step
		s.Kind = symptom.Snoozing
		s.Published = d.Published
		s.Key = messageKey(d)
	}
	sub.watch.Add(s)
}

// watchSettlements counts the results of one Settle call.
func (sub *Subscription) watchSettlements(batch []Settlement) {
	var failed []*Settlement
	tally := sub.watch.Tally()
	for i := range batch {
		one := &batch[i]
		if one.Err != nil {
			failed = append(failed, one)
			continue
		}
		v := &one.Verdict
		if v.completes() {
			tally.Completed(one.Delivery.Type)
		}
		if tally.WatchesMessages() {
			tally.Settled(messageKey(one.Delivery), v.completes() || v.Action == ActionDrop || v.Action == ActionDeadLetter)
		}
	}
	tally.Close()
	for _, one := range failed {
		if one.Verdict.Action == ActionRelease || errors.Is(one.Err, ErrCancelled) {
			continue
		}
		d := one.Delivery
		s := symptom.Setback{Kind: symptom.Unsettled, Type: d.Type, ID: d.ID, Err: one.Err, Key: messageKey(d)}
		s.NoDeadLetter = errors.Is(one.Err, ErrNoDeadLetter)
		if retryableRejection(one.Err) != nil {
			s.Delay = parkBackoff(int(d.state.settleFailures) + 1)
		}
		sub.watch.Add(s)
	}
}
