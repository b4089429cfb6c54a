package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/gather"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// runner is a Scheduler with validated settings and its run-time state. Each method call on the
// Scheduler creates one.
type runner struct {
	Table        string
	StartTimeout time.Duration
	Logger       *slog.Logger

	table   table.Table
	mu      *sync.Mutex // Scheduler.mu; guards entries
	samples *sync.Map   // Scheduler.samples
	entries []*entryState
	wake    chan struct{}                            // signalled when an entry is added
	clock   func(context.Context) (time.Time, error) // reads the database's clock
	// lockTimeout limits the wait for an entry's row lock, and the checks at start.
	lockTimeout time.Duration
	// pollWait is how long a poll waits for its entries. Slower entries continue in the background, and
	// later polls skip them.
	pollWait   time.Duration
	tokens     chan struct{}  // a semaphore for running entries
	groups     chan struct{}  // a semaphore for the workers of starts, each of which also takes a token
	goroutines sync.WaitGroup // the goroutines of running entries
	report     func(error)    // see [settle.Service]
	weak       []error        // the warnings of the start-up checks
	polling    bool           // it runs the entries, instead of one call such as RunNow
	starts     gather.Group[Target, *groupedStart]
	readiness

	targetCheck, insertCheck, seedCheck, recordCheck, lastRunCheck, claimCheck outage.Check

	warnedOfIDs, warnedOfHeaders sync.Once
}

// entryState is an entry with its run-time state. Only the goroutine that has set busy may use failed,
// parsed, ranOnStart, attempt, withoutIDs, target and the errorThrottle. Name, id, suffix and startedAt
// are final once it has been polled.
type entryState struct {
	Entry
	id     string          // the key of its row
	suffix string          // the end of Name that separates it from another service's entry; usually empty
	failed int             // consecutive failed polls
	parsed map[string]When // the parsed spellings of its siblings
	errorThrottle
	failure atomic.Pointer[error] // the error of its last poll, or nil
	busy    atomic.Bool           // it is running, possibly since an earlier poll
	removed atomic.Bool
	checked bool // its cron step was checked

	startedAt  time.Time      // the database's time at its first poll
	ranOnStart bool           // its run at start was published, by any process
	attempt    startAttempt   // at that run
	skips      throttle.Keyed // its instants that were skipped as duplicates
	withoutIDs bool           // its table accepts only publishes that read no row ids

	target string // describes To; empty until it is known
}

// errorThrottle limits the log lines for an error that keeps recurring.
type errorThrottle struct {
	lastErr error // the last error; nil after a success
	gate    throttle.Gate
}

// allow records an error and reports whether to log it: either its text has changed or logInterval
// has passed.
func (c *errorThrottle) allow(err error) bool {
	if c.lastErr == nil || c.lastErr.Error() != err.Error() {
		c.gate.Reset()
	}
	c.lastErr = err
	return c.gate.Allow(logInterval)
}

const (
	// maxPollInterval limits the time between polls, because the database's clock may be adjusted or change
	// in a failover.
	maxPollInterval = time.Minute
	firstWait       = 100 * time.Millisecond
	// callTimeout limits the reads of a poll, and its work for each entry.
	callTimeout        = 30 * time.Second
	maxConcurrent      = 4 // concurrent entries, so that one locked table blocks no others
	defaultLockTimeout = 5 * time.Second
	defaultPollWait    = 100 * time.Millisecond
	busyWait           = 500 * time.Millisecond // until the next poll while an entry is still running
	logInterval        = time.Minute            // between log lines for a recurring error
)

var backoff = settle.Backoff{Base: 2 * firstWait, Max: 5 * time.Second, Min: firstWait}

// run polls until ctx ends. It returns an error only if the scheduler cannot start.
func (r *runner) run(ctx context.Context) (startErr error) {
	defer r.goroutines.Wait()
	r.polling = true
	began := time.Now()
	started := false
	var configErrors errorThrottle
	chore.Chore{
		AtStart: true, Wake: r.wake, Backoff: backoff.Delay, Logger: r.Logger,
		Log:   chore.Messages{Level: slog.LevelWarn, Failed: "schedule: reading the table failed; retrying", Recovered: "schedule: database recovered"},
		Quiet: func(err error) bool { return errors.As(err, new(*settle.ConfigError)) }, // the round logs it
	}.Run(ctx, func(ctx context.Context, round *chore.Round) (err error) {
		if started {
			round.Pause, err = r.poll(ctx)
		} else {
			round.Pause, err = r.start(ctx)
		}
		if ctx.Err() != nil {
			return nil
		}
		r.reportHealth(ctx, err)
		switch config, isConfig := errors.AsType[*settle.ConfigError](err); {
		case err == nil:
			if !started {
				r.warnAtStart(ctx)
			}
			started = true
			configErrors.lastErr = nil
		case !started && (isConfig && !config.Transient || time.Since(began) >= r.StartTimeout && !r.outwaits(ctx, err)):
			round.Last = true
			startErr = err
		case isConfig && configErrors.allow(err):
			r.Logger.ErrorContext(ctx, "schedule: blocked by a configuration error; retrying", "error", err)
		}
		return err
	})
	return startErr
}

// start runs the start-up checks and the first poll.
func (r *runner) start(ctx context.Context) (time.Duration, error) {
	if r.table.DB.Lent { // behind the starts of the queues, their handlers could exhaust the pool first
		var leave func()
		ctx, leave = database.Admit(ctx, r.table.DB, admission.App, "", 0)
		defer leave()
	}
	if err := r.checkAtStart(ctx); err != nil {
		return 0, err
	}
	return r.poll(ctx)
}

// outwaits reports whether a start that has failed with err continues after StartTimeout. A slow server or
// an exhausted pool must not stop the queues of a runtime.
func (r *runner) outwaits(ctx context.Context, err error) bool {
	db := r.table.DB
	if !errors.Is(err, context.DeadlineExceeded) {
		return false
	}
	shared, err := db.Shared(ctx)
	return err == nil && consume.ConsumesAny(shared) && (db.Lent || database.Reachable(ctx, db))
}

// health joins the error of a poll with the errors of the failing entries.
func (r *runner) health(pollErr error) error {
	errs := []error{pollErr}
	for _, p := range r.current() {
		if err := p.failure.Load(); err != nil {
			errs = append(errs, fmt.Errorf("entry %q: %w", p.Name, *err))
		}
	}
	return errors.Join(errs...)
}

// warnOfOddStep warns once of a cron step that is probably meant as an interval.
func (r *runner) warnOfOddStep(ctx context.Context, p *entryState) {
	if c, ok := p.When.(*cronWhen); ok && c.oddStep != "" && !p.checked {
		p.checked = true
		r.Logger.WarnContext(ctx, "schedule: cron step is not an interval", "entry", p.Name, "cron", c.text, "reason", c.oddStep,
			"hint", "use schedule.Every for a fixed interval, or list the values if these times are intended")
	}
}

var durabilityTask = outage.Task{Name: "checking the schedule table's durability", Effect: "a table that can lose commits is not reported", Once: true}

// warnAtStart warns of a table that may lose the last times: each entry would then begin again, and
// its missed times would never be published.
func (r *runner) warnAtStart(ctx context.Context) {
	for _, weak := range r.weak {
		r.Logger.WarnContext(ctx, "schedule: guarantee weakened", "error", weak)
	}
	call, end := database.Admit(ctx, r.table.DB, admission.Chore, r.table.Name, callTimeout)
	defer end()
	reason, fix, _, err := r.table.DB.Dialect.Unsafe(call, r.table.DB.DB, r.table.Schema, r.Table)
	new(outage.Check).Record(ctx, r.Logger, durabilityTask, err)
	if err == nil && reason != "" {
		r.Logger.WarnContext(ctx, "schedule: table is not durable", "reason", reason, "hint", fix)
	}
}

// poll publishes all due messages and returns the time until the next poll. It skips entries that
// are still running.
func (r *runner) poll(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	now, known, err := r.read(ctx)
	if err != nil {
		return 0, err
	}
	entries := r.current()
	rows, err := r.claimNames(ctx, entries, indexRows(known), now)
	if err != nil {
		return 0, err
	}
	waits := make(chan time.Duration, len(entries))
	var free []*entryState
	for _, p := range entries {
		r.warnOfOddStep(ctx, p)
		if p.busy.Swap(true) {
			waits <- busyWait
		} else {
			free = append(free, p)
		}
	}
	rows = r.insertNew(ctx, free, rows, now)
	groupable := groupableStarts(free)
	for _, p := range free {
		r.goroutines.Go(func() {
			own := rows.of(p)
			if groupable[p] {
				r.startInGroup(ctx, p, own, now)
			}
			r.tokens <- struct{}{}
			wait := r.pollEntry(ctx, p, own, now)
			<-r.tokens
			p.busy.Store(false)
			waits <- wait
		})
	}
	wait := maxPollInterval
	timeout := time.After(r.pollWait)
	for left := len(entries); left > 0; left-- {
		select {
		case next := <-waits:
			wait = min(wait, next)
		case <-timeout:
			wait = min(wait, busyWait)
			left = 0
		}
	}
	return max(wait-time.Since(began), 0), ctx.Err()
}

// pollEntry publishes an entry's due messages and returns the time until it needs the next poll.
func (r *runner) pollEntry(ctx context.Context, p *entryState, known map[string]stamp, now time.Time) time.Duration {
	if p.removed.Load() { // after busy was set, so that Remove waits if this misses it
		return maxPollInterval
	}
	var next time.Time
	err := r.callEntry(ctx, p, func(within context.Context) (err error) {
		startErr := r.runOnStart(within, p, known, now)
		next, err = r.advance(within, p, known, now)
		return cmp.Or(err, startErr)
	})
	if err != nil {
		if ctx.Err() == nil && p.allow(err) {
			r.Logger.ErrorContext(ctx, "schedule: publish failed; retrying", "entry", p.Name, "error", err)
		}
		p.failed++
		p.failure.Store(&err)
		return backoff.Delay(p.failed)
	}
	p.failed = 0
	p.lastErr = nil
	p.failure.Store(nil)
	r.targetCheck.Record(ctx, r.Logger, targetTask, r.recordTarget(ctx, p, known, now))
	if next.IsZero() {
		return maxPollInterval
	}
	return max(next.Sub(now), 0)
}

// callEntry runs work that calls the entry's functions, which may panic or block.
func (r *runner) callEntry(ctx context.Context, p *entryState, work func(context.Context) error) error {
	within, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// The finding lasts long enough to be reported only if a function of the entry blocks.
	hang := symptom.NewReporter(ctx)
	hang.Set(symptom.Finding{Kind: symptom.Service, Source: r.table.Source, Since: time.Now(), Text: fmt.Sprintf("Publishing entry %q hangs.", p.Name)})
	defer hang.Set()
	return panics.Call(fmt.Sprintf("schedule: the When or To of entry %q", p.Name), func() error { return work(within) })
}

// read returns the database's time and the last time of each entry.
func (r *runner) read(ctx context.Context) (now time.Time, known map[string]stamp, err error) {
	if !r.opened {
		ctx = hook.SQLOnce(ctx)
	}
	ctx, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, callTimeout)
	defer end()
	if now, err = r.clock(ctx); err != nil {
		return now, nil, r.table.Explain("reading the clock", err)
	}
	known, err = r.allRows(ctx)
	return now, known, r.table.Explain("reading the table", err)
}

// advance publishes an entry's due messages, unless another process does so first. It returns when
// to poll the entry again, or zero if it has no further instant.
func (r *runner) advance(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) (next time.Time, err error) {
	for {
		next, err = r.advanceFrom(ctx, p, rows, now)
		newer, ok := errors.AsType[*overtakenError](err)
		switch {
		case !ok:
			return next, err
		case newer.is == rows[newer.id]: // an empty time looks like a missing row
			return next, nil
		}
		rows = maps.Clone(rows) // later instants may still be due
		rows[newer.id] = newer.is
	}
}

// advanceFrom is like advance, but fails if one of the rows is outdated.
func (r *runner) advanceFrom(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) (next time.Time, err error) {
	known := rows[p.id]
	siblings := p.siblings(rows, now)
	if known == "" {
		start := p.start(siblings, now)
		if start.Equal(now) && mayBeInstant(start) {
			if err := r.apply(ctx, r.marks(ctx, p, rows, now, start, nil, nil)...); err != nil {
				return next, err
			}
		}
		return p.When.Next(start), r.insertRow(ctx, p, start)
	}
	last, err := p.position(rows)
	if err != nil {
		return next, err
	}
	slots, until := due(p.When, p.Missed, last, now)
	if until.IsZero() {
		if known.orZero().Sub(now) > missedAfter {
			return next, fmt.Errorf("schedule: last_at %q is in the future, so nothing is published until then; if the database's clock was wrong, write an earlier time or delete the row", string(known))
		}
		return p.When.Next(last), nil
	}
	more := len(slots) == maxSlots
	slots = p.unpublished(rows, slots, siblings)
	var msgs []settle.Message
	if !isPaused(rows, p.id) {
		msgs, err = p.messages(slots)
	}
	if err != nil {
		if len(msgs) == 0 {
			return next, err
		}
		slots = slots[:len(msgs)]
		until = slots[len(slots)-1] // the next poll starts with the instant that failed
	}
	ctx, reseed, err := r.nameInstants(ctx, p, rows, slots[:len(msgs)])
	if err != nil {
		return next, err
	}
	own := change{id: p.id, from: known, to: until}
	changes := append(p.changes(own, slots, siblings), pauseCheck(rows, p.id))
	changes = append(changes, r.marks(ctx, p, rows, now, until, slots, msgs)...)
	changes = append(changes, reseed...) // every scheduler locks the seed after the entry's rows
	result, err := r.publish(ctx, p, p.To, changes, msgs)
	switch {
	case isOvertaken(err):
		return next, err
	case err != nil:
		return next, r.table.Explain(fmt.Sprintf("publishing %q", p.Name), err)
	case len(msgs) > 0:
		p.To.Wake()
		r.warnOfSkips(ctx, p, result.skipped, msgs[0].Unique)
		r.recordRuns(ctx, p, rows, result.runs(msgs, TriggerDue, now))
	}
	if more {
		return now, nil
	}
	return p.When.Next(until), nil
}

// warnOfSkips warns that n more instants were skipped, because their messages' keys were taken.
func (r *runner) warnOfSkips(ctx context.Context, p *entryState, n int, unique settle.Unique) {
	if n == 0 {
		return
	}
	total, allow := p.skips.Add(p.Name, n, throttle.Limits{Interval: time.Hour, MaxKeys: 1})
	if !allow {
		return
	}
	r.Logger.WarnContext(ctx, "schedule: run skipped as a duplicate", "entry", p.Name, "total", total, "hint", skipHint(p.When, unique))
}

// skipHint returns the advice for an instant that was skipped. It suggests job.UniquePer only if each
// instant begins one of its periods. Otherwise an extra run, or daylight saving time, can take a later
// instant's key.
func skipHint(w When, unique settle.Unique) string {
	if unique.For == 0 {
		return "an earlier job with this unique key has not finished; check the queue's workers, or remove the key if runs may overlap"
	}
	if interval, ok := w.(every); ok && 24*time.Hour%time.Duration(interval) == 0 {
		return "the unique key is still held; remove it, or pass job.UniquePer to Periodic with the schedule's interval"
	}
	return "the unique key is still held for an earlier job; remove it, because each run is enqueued once without a key, or use job.Unique to prevent overlap"
}

// messages builds the messages for slots. It stops at the first panic.
func (p *entryState) messages(slots []time.Time) (msgs []settle.Message, err error) {
	err = panics.Call(fmt.Sprintf("schedule: the Message of entry %q", p.Name), func() error {
		for _, at := range slots {
			m := p.message(at)
			m.Unique.Tell = false // skipping a duplicate of the previous job is not an error
			msgs = append(msgs, m)
		}
		return nil
	})
	return msgs, err
}
