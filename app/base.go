package app

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/health"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
)

// Base is the part of an app that needs no database. Create it with [NewWithoutDB]; an [App] includes
// it. Its methods are safe for concurrent use.
type Base struct {
	// Router has the handlers of typed jobs. Every queue of [App.Queue] uses it.
	Router *job.Router
	// Runtime runs the handlers and services. Set its fields, such as DrainTimeout, before Run.
	Runtime *settle.Runtime

	ui       http.Handler
	reporter *reporter      // nil without Config.OnFailure
	logging  sync.WaitGroup // the goroutines that log the settings
	warned   sync.Map       // the queues and job types whose long timeout was logged

	ownTable appTable

	consumers sync.Map // the *settings of each broker's queue by settle.Place, for Prepare

	mu      sync.Mutex // guards the fields below
	state   state
	invalid []error  // the errors of registrations before Run
	pending []func() // log the settings of the queues that were added before Run
}

type state int

const (
	stateNew state = iota
	stateRunning
	stateEnded
)

// NewWithoutDB returns an app that consumes only from brokers. It has no schedules, batches or shared
// limits, which need the database of [New]. It does no I/O, and panics if Config.UI is invalid.
func NewWithoutDB(c Config) *Base {
	b := newBase(c)
	if name := c.databaseSetting(); name != "" {
		b.reject(&settle.ConfigError{Source: "app", Setting: "Config." + name, Reason: "it needs a database", Fix: "remove it, or use app.New"})
	}
	return b
}

func newBase(c Config) *Base {
	rt := &settle.Runtime{Logger: c.Logger}
	if c.Telemetry != nil {
		c.Telemetry.Observe(rt)
	}
	b := &Base{Router: job.NewRouter(), Runtime: rt, ui: settleui.New(rt, c.UI)}
	b.ownTable = noTable{}
	if c.OnFailure != nil {
		b.reporter = &reporter{onFailure: c.OnFailure, logger: b.logger}
	}
	rt.Observe(&failureObserver{reporter: b.reporter})
	return b
}

// UI returns the web UI, which works under any path. It shows message bodies and can change jobs, so
// a request needs a token and must come from this machine, unless [settleui.Options].Allow is set in
// Config.UI.
func (b *Base) UI() http.Handler { return b.ui }

// Health returns the handler of the health checks /readyz and /livez. See [health.Handler]. Serve it
// only in a process that calls Run: in one that only enqueues, /readyz never succeeds.
func (b *Base) Health() http.Handler { return health.Handler(b.Runtime) }

// Run handles messages until ctx ends, and then shuts down as [settle.Runtime.Run] does. It returns
// after the servers have confirmed the outcomes, including the copies for retries and dead letters.
//
// Run returns the errors of earlier calls, such as a [*settle.ConfigError] for an invalid schedule,
// before it handles anything. It creates and alters no table. It may be called once.
func (b *Base) Run(ctx context.Context) error {
	if err := b.begin(); err != nil {
		return err
	}
	if len(b.Runtime.Subscriptions()) == 0 && !b.Runtime.StartEmpty {
		b.logger().Warn("app consumes no queue", "hint", "call Queue or Consume, or set Runtime.StartEmpty if that is intended")
		b.Runtime.StartEmpty = true
	}
	for _, sub := range b.Runtime.Subscriptions() { // includes those that were added to the runtime directly
		b.ownTable.warnOfMissingRetention(sub)
	}
	err := b.Runtime.Run(ctx)
	b.mu.Lock()
	b.state = stateEnded
	b.mu.Unlock()
	b.logging.Wait()
	if b.reporter != nil {
		b.reporter.flush()
	}
	return err
}

// begin marks the app as running, unless it cannot run.
func (b *Base) begin() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.state != stateNew {
		return settle.ErrRunning
	}
	if err := errors.Join(b.invalid...); err != nil {
		return err
	}
	b.state = stateRunning
	for _, log := range b.pending {
		b.logging.Go(log)
	}
	b.pending = nil
	return nil
}

// duringRun calls log on a goroutine once the app runs.
func (b *Base) duringRun(log func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch b.state {
	case stateNew:
		b.pending = append(b.pending, log)
	case stateRunning:
		b.logging.Go(log)
	}
}

// reject keeps the error of a registration for Run, or logs it if Run has begun.
func (b *Base) reject(err error) {
	b.mu.Lock()
	late := b.state != stateNew
	if !late {
		b.invalid = append(b.invalid, err)
	}
	b.mu.Unlock()
	if late {
		b.logger().Error("queue or schedule not added", "error", err)
	}
}

func (b *Base) logger() *slog.Logger { return logs.For(context.Background(), b.Runtime.Logger) }
