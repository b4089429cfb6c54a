package app

import (
	"cmp"
	"fmt"
	"maps"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// Off turns a default off. In [With], it is valid for Timeout, MaxAttempts, MaxCrashes and Backoff.Base.
const Off = -1

// Forever keeps jobs indefinitely as KeepCompleted or KeepDead. As the timeout of a wait for a signal, it means none.
const Forever time.Duration = Off

const (
	defaultTimeout       = time.Minute
	defaultMaxCrashes    = 3
	defaultKeepCompleted = 7 * 24 * time.Hour
	// oneWriterTimeout is the default for a transaction on SQLite, which blocks the renewal of leases.
	oneWriterTimeout = 10 * time.Second
)

// Option changes the defaults of one queue.
type Option func(*choices)

// choices are the Options of one queue.
type choices struct {
	with    []settle.Options
	keep    ages
	fair    *control.By    // nil without FairBy
	weights map[string]int // nil without FairWeights
}

// choose applies the options.
func choose(options []Option) (c choices) {
	for _, option := range options {
		if option != nil {
			option(&c)
		}
	}
	return c
}

// ages are how long finished jobs are kept.
type ages struct{ completed, dead time.Duration }

// With sets the options of a queue. The fields that are zero in o keep the app's defaults:
//
//	a.Queue("reports", 2, app.With(settle.Options{Timeout: 10 * time.Minute, MaxAttempts: 5}))
//
// Pass it at most once. If the queue cannot apply a field that is set, Run fails with a
// [*settle.ConfigError].
func With(o settle.Options) Option {
	return func(c *choices) { c.with = append(c.with, o) }
}

// KeepCompleted replaces [Config].KeepCompleted for one queue of the app's table. Zero changes nothing.
func KeepCompleted(age time.Duration) Option {
	return func(c *choices) { c.keep.completed = age }
}

// KeepDead replaces [Config].KeepDead for one queue of the app's table. Zero changes nothing.
func KeepDead(age time.Duration) Option {
	return func(c *choices) { c.keep.dead = age }
}

// FairBy makes the tenants of a queue take turns, so that one tenant's backlog does not delay the others.
// by is the field that identifies a tenant. Prefer control.ByKey to control.ByHeader, because the web UI and
// the command can select jobs by their key:
//
//	imports := a.Queue("imports", 16, app.FairBy(control.ByKey))
//	id, err := ImportRow.Enqueue(ctx, imports, row, job.Key(customer))
//
// Jobs without the field count as one tenant. Priorities, shared limits and the order within a tenant keep
// their effect. FairBy applies to the queues of the app's table; for any other source, Run fails with a
// [*settle.ConfigError].
//
// Each process reads the backlog when one first appears, which takes some seconds per million jobs. It
// tracks the oldest two million waiting jobs, or those of the first 10,000 tenants, in up to 100 MB per
// priority. Later jobs wait until they are among those.
//
// Among many backlogs, the oldest can get a quarter of all starts. A new job of a higher priority may wait
// for up to three more jobs per worker. A job whose transaction commits more than 5 s after the enqueue
// waits for a full sweep of the backlog, which can take 20 s for 200,000 jobs.
func FairBy(by control.By) Option {
	return func(c *choices) { c.fair = &by }
}

// FairWeights gives the busy tenants of [FairBy] shares of the starts in proportion to their weights. A tenant
// that is not listed has the weight 1, and an idle tenant's share goes to the others:
//
//	weights := app.FairWeights(map[string]int{"critical": 6, "default": 3, "low": 1})
//	tasks := a.Queue("tasks", 20, app.FairBy(control.ByKey), weights)
//
// The map is copied, and repeated options add to it. Weights are not stored, so pass the same ones in every
// process. Without FairBy, or if a weight is not between 1 and 1000, Run fails with a [*settle.ConfigError].
//
// The shares hold for up to ten busy tenants. Among more, the oldest backlog can exceed its share.
//
// A new job of a higher priority, or a job whose lease has expired, waits longer than without weights, because
// the claim that finds it otherwise serves the oldest backlog. That claim is repeated only when the other
// tenants have caught up. With the weights 6, 3 and 1, that usually takes up to 20 starts in a process. At worst,
// each worker first starts about ten times as many jobs as the largest weight.
func FairWeights(weights map[string]int) Option {
	weights = maps.Clone(weights)
	return func(c *choices) {
		if c.weights == nil {
			c.weights = make(map[string]int)
		}
		maps.Copy(c.weights, weights)
	}
}

// settings are the effective settings of one queue.
type settings struct {
	settle.Options
	source          string
	keep            ages // zero keeps jobs indefinitely
	explicitKeep    bool // an Option sets an age
	explicitCrashes bool
}

// defaults are the defaults that depend on the kind of queue.
type defaults struct {
	timeout time.Duration
	keep    *ages // nil if the app does not delete the queue's messages
	fair    bool  // the app builds the queue, so FairBy can apply
}

// resolve combines the options with the defaults. The runtime validates the result.
func resolve(source settle.Source, workers int, d defaults, options []Option) (*settings, error) {
	if source == nil {
		return nil, &settle.ConfigError{Source: "app", Setting: "Source", Reason: "the source is nil", Fix: "pass the result of a broker's Jobs method"}
	}
	s := &settings{source: source.Name()}
	invalid := func(setting, reason, fix string) (*settings, error) {
		return nil, &settle.ConfigError{Source: s.source, Setting: setting, Reason: reason, Fix: fix}
	}
	c := choose(options)
	if len(c.with) > 0 {
		s.Options = c.with[0]
	}
	switch {
	case len(c.with) > 1:
		return invalid("With", "it is passed twice", "combine the values in one call")
	case workers < 1:
		return invalid("Workers", fmt.Sprintf("%d workers would handle nothing", workers), "use at least 1, or EnqueueOnly for a queue that other processes consume")
	case s.Workers != 0 && s.Workers != workers:
		return invalid("Workers", fmt.Sprintf("it is %d in With, but the argument is %d", s.Workers, workers), "remove it from With")
	case c.keep != (ages{}) && d.keep == nil:
		return invalid("KeepCompleted or KeepDead", "it applies only to the queues of the app's table", "use the broker's retention, or add a custom table's Retention to the runtime")
	case c.fair != nil && *c.fair == control.ByQueue:
		return invalid("FairBy", "it names no field", `pass control.ByKey or control.ByHeader("tenant")`)
	case c.fair != nil && !d.fair:
		return invalid("FairBy", "it applies only to the queues of the app's table", fairnessElsewhere(source))
	case c.weights != nil && !d.fair:
		return invalid("FairWeights", "it applies only to the queues of the app's table", fairnessElsewhere(source))
	}

	jobs := settle.JobOptions(workers, deadLetterName(source))
	s.explicitKeep = c.keep != ages{}
	s.explicitCrashes = s.MaxCrashes != 0
	s.Workers = workers
	s.DeadLetter = cmp.Or(s.DeadLetter, jobs.DeadLetter)
	s.Backoff = backoff(s.Backoff, jobs.Backoff)
	s.MaxAttempts = limit(s.MaxAttempts, jobs.MaxAttempts)
	s.MaxCrashes = limit(s.MaxCrashes, defaultMaxCrashes)
	s.Timeout = limit(s.Timeout, d.timeout)
	if d.keep != nil {
		s.keep.completed = limit(c.keep.completed, d.keep.completed)
		s.keep.dead = limit(c.keep.dead, d.keep.dead)
	}
	if s.DeadLetter == settle.NoDeadLetter {
		s.keep.dead = 0 // there are none to delete
	}
	return s, nil
}

// fairnessElsewhere returns what separates the tenants of a source that is not a queue of the app's table.
func fairnessElsewhere(source settle.Source) string {
	if _, ok := source.(sqlq.Queue); ok {
		return "use App.Queue, or set FairBy in the source's Table"
	}
	return "a broker delivers in order, so give busy tenants their own queue, or set a shared limit for each tenant with Control"
}

// limit returns the chosen limit or else the default, with zero for Off.
func limit[T int | time.Duration](chosen, byDefault T) T {
	value := cmp.Or(chosen, byDefault)
	if value == Off {
		return 0
	}
	return value
}

// backoff fills in the fields that are not chosen.
func backoff(chosen, byDefault settle.Backoff) settle.Backoff {
	if chosen.Base == Off {
		return settle.Backoff{}
	}
	b := chosen
	if chosen.Max == 0 {
		b = byDefault // the runtime recognizes this value, and so knows that Max was not chosen
		b.Factor = chosen.Factor
	}
	b.Base = cmp.Or(chosen.Base, byDefault.Base)
	b.Min = cmp.Or(chosen.Min, min(byDefault.Min, b.Base/2, b.Max/2))
	return b
}

// deadLetterName returns the default dead-letter queue of a source.
func deadLetterName(source settle.Source) string {
	switch s := source.(type) {
	case interface{ DeadLetterName() string }:
		return s.DeadLetterName()
	case sqlq.Queue:
		if t := s.Table(); t.Group != "" {
			return t.GroupValue + ".dead"
		}
		return s.Table().Name + "_dead"
	}
	return source.Place().Queue + ".dead"
}
