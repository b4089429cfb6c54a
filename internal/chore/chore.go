// Package chore runs periodic background work. A [Chore] paces the rounds of a function, logs their
// failures, and lists them among the runtime's problems. contributing/architecture.md lists the chores.
package chore

import (
	"context"
	"log/slog"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
)

// Chore says when periodic work runs, and how its failures are reported. Most need only Every, Name
// and Effect.
type Chore struct {
	Every   time.Duration // the pause before each round, unless the last round has changed it
	AtStart bool          // the first round has no pause
	// Backoff, if set, returns the pause after a number of consecutive failures. Pass the Delay of a
	// settle.Backoff, whose jitter keeps the replicas from retrying together.
	Backoff func(failures int) time.Duration
	// Wake, if set, ends a pause early. The round starts WakeDelay later, so that wake-ups can share it.
	Wake      <-chan struct{}
	WakeDelay time.Duration

	// Name and Effect, if set, describe the work and what is lost without it, for an [outage.Check].
	// It logs "background check failed" after three consecutive failures.
	Name, Effect string
	// Log is the alternative for work whose first failure matters.
	Log Messages
	// Quiet, if set, selects the errors that are not logged, because something else reports them.
	Quiet  func(error) bool
	Logger *slog.Logger // the default is the runtime's

	// Problem, if set, is the text of the problem that Source has from a failure until the next success.
	Source, Problem string
}

// Messages are logged at both ends of a series of failures. An empty one is omitted.
type Messages struct {
	Level        slog.Level // of Failed
	Failed, Hint string
	Recovered    string
}

// Round is one call of a chore's function.
type Round struct {
	Began time.Time
	Pause time.Duration // until the next round; it starts as Chore.Every
	// Last makes Run return after this round, without reporting its error.
	Last bool
	// Findings lists what the chore has found. They stay until a round replaces them, or Run returns.
	Findings *symptom.Reporter
}

// Run calls work, one round at a time, until ctx ends. It ignores the result of a round during which
// ctx has ended, because a shutdown is no failure.
func (c Chore) Run(ctx context.Context, work func(context.Context, *Round) error) {
	findings := symptom.NewReporter(ctx)
	defer findings.Set()
	results := results{Chore: c, problem: symptom.NewReporter(ctx)}
	defer results.problem.Set()
	pause := c.Every
	if c.AtStart {
		pause = 0
	}
	for c.wait(ctx, pause) {
		round := Round{Began: time.Now(), Pause: c.Every, Findings: findings}
		err := work(ctx, &round)
		if round.Last || ctx.Err() != nil {
			return
		}
		results.record(ctx, err)
		pause = round.Pause
		if err != nil && c.Backoff != nil {
			pause = c.Backoff(results.failures)
		}
	}
}

// wait waits until the next round is due. It returns false if ctx ends first.
func (c Chore) wait(ctx context.Context, pause time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(pause):
	case <-c.Wake:
		ctxtime.Sleep(ctx, min(pause, c.WakeDelay))
	}
	return ctx.Err() == nil
}

// results reports the results of a chore's rounds.
type results struct {
	Chore
	failures int // consecutive
	failing  outage.Memory
	check    outage.Check
	problem  *symptom.Reporter
}

func (r *results) record(ctx context.Context, err error) {
	quiet := err != nil && r.Quiet != nil && r.Quiet(err)
	if r.Problem != "" {
		r.problem.Result(r.Source, r.Problem, err)
	}
	if r.Name != "" && !quiet {
		r.check.Record(ctx, r.Logger, outage.Task{Name: r.Name, Effect: r.Effect}, err)
	}
	if err == nil {
		r.failures = 0
		if after := r.failing.Ends(); after > 0 && r.Log.Recovered != "" {
			logs.For(ctx, r.Logger).InfoContext(ctx, r.Log.Recovered, "after", after)
		}
		return
	}
	r.failures++
	if r.failing.Begins() && r.Log.Failed != "" && !quiet {
		attrs := []any{"error", err}
		if r.Log.Hint != "" {
			attrs = append(attrs, "hint", r.Log.Hint)
		}
		logs.For(ctx, r.Logger).Log(ctx, r.Log.Level, r.Log.Failed, attrs...)
	}
}
