package job_test

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

func TestLimits_ApplyToEveryAttemptOfOneJob(t *testing.T) {
	for name, c := range map[string]struct {
		options  []job.Option
		attempts int
		timeout  time.Duration
		warning  string
	}{
		"below the type":  {[]job.Option{job.AttemptLimit(1), job.TimeLimit(time.Second)}, 1, time.Second, ""},
		"above the type":  {[]job.Option{job.TimeLimit(time.Hour), job.AttemptLimit(3)}, 3, time.Hour, ""},
		"above the queue": {[]job.Option{job.AttemptLimit(9)}, 4, 2 * time.Minute, "job's AttemptLimit has no effect"},
		"invalid headers": {
			[]job.Option{job.Header("x-settle-attempt-limit", "-1"), job.Header("x-settle-time-limit", "soon")},
			2, 2 * time.Minute, "job's limit ignored",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				slow := job.Define[string]("slow", job.MaxAttempts(2), job.Timeout(2*time.Minute))
				w := newWorker()
				r := job.NewRouter()
				runs := map[string][]time.Duration{}
				slow.Work(r, func(ctx context.Context, name string, d *settle.Delivery) error {
					if name == "parent" && d.Final {
						_, err := slow.Enqueue(ctx, w.queue, "child")
						assert.NoError(t, err)
					}
					began := time.Now()
					<-ctx.Done()
					runs[name] = append(runs[name], time.Since(began))
					return context.Cause(ctx)
				})
				enqueue(t, w.queue, slow, "parent", c.options...)
				enqueue(t, w.queue, job.Define[string]("slow", job.Defaults(c.options...)), "preset")
				assert.Len(t, w.run(t, r, settle.Options{Workers: 1, MaxAttempts: 4, Timeout: time.Minute}).causes(t), 3)
				want := slices.Repeat([]time.Duration{c.timeout}, c.attempts)
				assert.Equal(t, map[string][]time.Duration{"parent": want, "preset": want, "child": {2 * time.Minute, 2 * time.Minute}}, runs)
				assert.Zero(t, w.logged("cut short"))
				if c.warning != "" {
					assert.Equal(t, 1, w.logged(c.warning))
				}
			})
		})
	}
}

func TestLimits_WarningNamesTheLimitThatApplies(t *testing.T) {
	for setting, limit := range map[string]job.Setting{
		"job's AttemptLimit":     job.Defaults(job.AttemptLimit(40)),
		"job type's MaxAttempts": job.MaxAttempts(40),
	} {
		synctest.Test(t, func(t *testing.T) {
			patient := job.Define[int]("patient", limit)
			r := job.NewRouter()
			runs := 0
			patient.Work(r, func(context.Context, int, *settle.Delivery) error {
				runs++
				return errBusy
			})
			w := newWorker()
			enqueue(t, w.queue, patient, 1)
			assert.Len(t, w.run(t, r, settle.Options{Workers: 1, MaxAttempts: 25}).causes(t), 1)
			assert.Equal(t, 25, runs, setting)
			assert.Equal(t, 1, w.logged(setting+" has no effect: the queue's lower limit applies"), setting)
			assert.Equal(t, 1, w.logged(`max_attempts=40 effective=25 hint="set Options.MaxAttempts to at least 40"`), setting)
		})
	}
}

func TestLimits_WarningSaysIfAttemptsAreNotCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limited := job.Define[int]("limited")
		r := job.NewRouter()
		limited.Work(r, func(context.Context, int, *settle.Delivery) error { return nil })
		uncounted := func(next settle.Handler) settle.Handler {
			return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
				d.Attempt = 0
				return next(ctx, d)
			}
		}
		w := newWorker()
		enqueue(t, w.queue, limited, 1, job.AttemptLimit(3))
		assert.Empty(t, w.run(t, r, settle.Options{Middleware: []settle.Middleware{uncounted}}).causes(t))
		assert.Equal(t, 1, w.logged("job's AttemptLimit has no effect: the queue does not count attempts"))
		assert.Zero(t, w.logged("effective="))
	})
}

func TestTimeout_WarnsOnceIfATransactionCutsIt(t *testing.T) {
	for timeout, warnings := range map[time.Duration]int{time.Second: 0, time.Minute: 0, 5 * time.Minute: 1} {
		for _, setting := range []job.Setting{job.Timeout(timeout), job.Defaults(job.TimeLimit(timeout))} {
			synctest.Test(t, func(t *testing.T) {
				slow := job.Define[int]("slow", setting)
				w := newWorker()
				r := job.NewTxRouter[string]()
				slow.Work(r, func(context.Context, int, *settle.Delivery) error { return nil })
				rt := &settle.Runtime{Logger: slog.New(slog.NewTextHandler(w, nil))}
				rt.Handle(w.queue, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
					<-time.After(time.Second) // the transaction begins
					return r.Handler()(ctx, "tx", d)
				}, settle.Options{Timeout: time.Minute})
				enqueue(t, w.queue, slow, 1)
				enqueue(t, w.queue, slow, 2)
				go func() { assert.NoError(t, rt.Run(t.Context())) }()
				assert.Empty(t, w.causes(t))
				assert.NoError(t, rt.Shutdown(t.Context()))
				assert.Equal(t, warnings, w.logged("job's timeout is cut short"), timeout)
			})
		}
	}
}
