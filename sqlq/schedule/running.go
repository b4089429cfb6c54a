package schedule

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/internal/panics"
	"github.com/settlemq/settle/internal/throttle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// running is a scheduler at work.
type running struct {
	Scheduler
	table table.Table
	plans []*plan
	clock func(context.Context) (time.Time, error) // the database's
	// patience is how long a turn waits for an entry that somebody has locked.
	patience time.Duration
	// hold is how long a turn waits for its entries. The next goes without those that take longer.
	hold   time.Duration
	room   chan struct{}  // has a token for each entry at work
	work   sync.WaitGroup // of entries
	report func(error)    // see [settle.Service]
	weak   []error        // the warnings of the start-up checks
}

// plan is an entry and how it fares.
type plan struct {
	Entry
	id     string          // its row
	failed int             // turns, one after the other
	parsed map[string]When // the spellings of its siblings
	complaint
	failure atomic.Pointer[error] // of its last turn; nil: none
	busy    atomic.Bool           // it is at work, maybe for a turn that is over
}

// complaint is what goes on failing.
type complaint struct {
	told error // the last time; nil: it went well
	gate throttle.Gate
}

// news takes the next failure and reports whether the log is to have it: it is another one, or the last line is old.
func (c *complaint) news(err error) bool {
	if c.told == nil || c.told.Error() != err.Error() {
		c.gate.Reset()
	}
	c.told = err
	return c.gate.Allow(tellEvery)
}

const (
	// longest is how long a scheduler sleeps at most: the database's clock may be set, or another take its place.
	longest   = time.Minute
	firstWait = 100 * time.Millisecond
	// callTimeout bounds what a turn reads, and what it does for an entry.
	callTimeout     = 30 * time.Second
	sideBySide      = 4 // entries at once: one whose table is locked keeps no other waiting
	defaultPatience = 5 * time.Second
	defaultHold     = 100 * time.Millisecond
	busyWait        = 500 * time.Millisecond // until the next turn if an entry is still at work
	tellEvery       = time.Minute            // how often the log has what goes on failing
)

var backoff = settle.Backoff{Base: 2 * firstWait, Max: 5 * time.Second, Min: firstWait}

func (r *running) run(ctx context.Context) error {
	defer r.work.Wait()
	began, started := time.Now(), false
	var unread outage.Memory
	var refused complaint
	for try := 1; ; try++ {
		var wait time.Duration
		var err error
		if !started {
			err = r.try(ctx)
		}
		if err == nil {
			wait, err = r.turn(ctx)
		}
		if ctx.Err() != nil {
			return nil
		}
		r.report(r.health(err))
		var config *settle.ConfigError
		switch {
		case err == nil:
			if !started {
				r.warnAtStart(ctx)
			}
			started, try = true, 0
			refused.told = nil
			if after := unread.Ends(); after > 0 {
				r.Logger.InfoContext(ctx, "schedule: database recovered", "after", after)
			}
		case !started && (errors.As(err, &config) && !config.MayPass || time.Since(began) >= r.StartTimeout):
			return err
		default:
			switch first := unread.Begins(); {
			case errors.As(err, &config):
				if refused.news(err) {
					r.Logger.ErrorContext(ctx, "schedule: blocked by a configuration error; retrying", "error", err)
				}
			case first:
				r.Logger.WarnContext(ctx, "schedule: reading the table failed; retrying", "error", err)
			}
			wait = backoff.Delay(try)
		}
		if !ctxtime.Sleep(ctx, wait) {
			return nil
		}
	}
}

// health returns the error of a turn, together with those of the entries that are failing.
func (r *running) health(turn error) error {
	errs := []error{turn}
	for _, p := range r.plans {
		if err := p.failure.Load(); err != nil {
			errs = append(errs, fmt.Errorf("entry %q: %w", p.Name, *err))
		}
	}
	return errors.Join(errs...)
}

// warnAtStart warns of cron steps that are probably meant as intervals, and of a table that may lose
// the last times: each entry would then begin again, and its missed times would never be published.
func (r *running) warnAtStart(ctx context.Context) {
	for _, weak := range r.weak {
		r.Logger.WarnContext(ctx, "schedule: guarantee weakened", "error", weak)
	}
	for _, p := range r.plans {
		if c, ok := p.When.(*clock); ok && c.oddStep != "" {
			r.Logger.WarnContext(ctx, "schedule: cron step is not an interval", "entry", p.Name, "cron", c.text, "reason", c.oddStep,
				"hint", "use schedule.Every for a fixed interval, or list the values if these times are intended")
		}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if reason, fix, _, err := r.table.DB.Dialect.Unsafe(ctx, r.table.DB.DB, r.table.Schema, r.Table); err == nil && reason != "" {
		r.Logger.WarnContext(ctx, "schedule: table is not durable", "reason", reason, "hint", fix)
	}
}

// turn publishes what is due and returns how long there is nothing to do. It goes without entries that are still at work.
func (r *running) turn(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	now, known, err := r.read(ctx)
	if err != nil {
		return 0, err
	}
	waits := make(chan time.Duration, len(r.plans))
	for _, p := range r.plans {
		if p.busy.Swap(true) {
			waits <- busyWait
			continue
		}
		r.work.Go(func() {
			r.room <- struct{}{}
			wait := r.turnOf(ctx, p, known, now)
			<-r.room
			p.busy.Store(false)
			waits <- wait
		})
	}
	wait, over := longest, time.After(r.hold)
	for left := len(r.plans); left > 0; left-- {
		select {
		case next := <-waits:
			wait = min(wait, next)
		case <-over:
			wait, left = min(wait, busyWait), 0
		}
	}
	return max(wait-time.Since(began), 0), ctx.Err()
}

// turnOf publishes what is due of an entry, and returns how long there is nothing more to do for it.
func (r *running) turnOf(ctx context.Context, p *plan, known map[string]stamp, now time.Time) time.Duration {
	within, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var next time.Time
	err := panics.Call(fmt.Sprintf("schedule: the When or To of entry %q", p.Name), func() (err error) {
		next, err = r.advance(within, p, known, now)
		return err
	})
	if err != nil {
		if ctx.Err() == nil && p.news(err) {
			r.Logger.ErrorContext(ctx, "schedule: publish failed; retrying", "entry", p.Name, "error", err)
		}
		p.failed++
		p.failure.Store(&err)
		return backoff.Delay(p.failed)
	}
	p.failed, p.told = 0, nil
	p.failure.Store(nil)
	if next.IsZero() {
		return longest
	}
	return max(next.Sub(now), 0)
}

// read returns what the database's clock says, and the last time of each entry.
func (r *running) read(ctx context.Context) (now time.Time, known map[string]stamp, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if now, err = r.clock(ctx); err != nil {
		return now, nil, r.table.Explain("reading the clock", err)
	}
	known, err = r.last(ctx)
	return now, known, r.table.Explain("reading the table", err)
}

// advance publishes the messages of an entry that are due, if nobody else does, and returns when to look at it again; zero: there is no next time.
func (r *running) advance(ctx context.Context, p *plan, rows map[string]stamp, now time.Time) (next time.Time, err error) {
	known, siblings := rows[p.id], p.siblings(rows, now)
	if known == "" {
		start := p.start(siblings, now)
		return p.When.Next(start), r.begin(ctx, p, start)
	}
	last, err := known.time()
	if err != nil {
		return next, err
	}
	slots, until := due(p.When, p.Missed, last, now)
	if until.IsZero() {
		if last.Sub(now) > onTime {
			return next, fmt.Errorf("schedule: last_at %q is in the future, so nothing is published until then; if the database's clock was wrong, write an earlier time or delete the row", string(known))
		}
		return p.When.Next(last), nil
	}
	more := len(slots) == most
	slots = p.unpublished(slots, siblings)
	msgs, err := p.messages(slots)
	if err != nil {
		if len(msgs) == 0 {
			return next, err
		}
		slots = slots[:len(msgs)]
		until = slots[len(slots)-1] // the next turn begins with the one that failed
	}
	err = r.publish(ctx, p, p.changes(change{p.id, known, until}, slots, siblings), msgs)
	switch {
	case errors.Is(err, errOvertaken):
		more = more || len(siblings) > 0 // the winner may have published other slots
	case err != nil:
		return next, r.table.Explain(fmt.Sprintf("publishing %q", p.Name), err)
	case len(msgs) > 0:
		p.To.Wake()
	}
	if more {
		return now, nil
	}
	return p.When.Next(until), nil
}

var errOvertaken = errors.New("another process advanced the entry")

// publish applies the changes and publishes msgs in one transaction. It returns errOvertaken if a
// row has changed since it was read.
func (r *running) publish(ctx context.Context, p *plan, changes []change, msgs []settle.Message) error {
	return r.table.DB.Commit(ctx, func(ex driver.Execer) error {
		moving, cancel := context.WithTimeout(ctx, r.patience)
		defer cancel()
		for _, c := range changes {
			switch moved, err := r.move(moving, ex, c); {
			case err != nil:
				return err
			case !moved:
				return errOvertaken
			}
		}
		if len(msgs) == 0 {
			return nil
		}
		return p.To.PublishIn(ctx, ex, msgs...)
	})
}

// messages makes those of some times, up to the first that fails.
func (p *plan) messages(slots []time.Time) (msgs []settle.Message, err error) {
	err = panics.Call(fmt.Sprintf("schedule: the Message of entry %q", p.Name), func() error {
		for _, at := range slots {
			m := p.Message(at)
			m.Unique.Tell = false // that the last one is still there is no failure
			msgs = append(msgs, m)
		}
		return nil
	})
	return msgs, err
}
