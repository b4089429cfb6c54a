package job_test

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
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

func TestMaxAttempts_AppliesAboveTheQueuesLimit(t *testing.T) {
	for _, how := range []string{"direct", "wrapped", "late"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				patient := job.Define[string]("patient."+how, job.MaxAttempts(30), job.FormerNames("former."+how))
				plain := job.Define[string]("plain." + how)
				runs, final := map[string]int{}, map[string][]int{}
				fail := func(_ context.Context, name string, d *settle.Delivery) error {
					runs[name]++
					if d.Final {
						final[name] = append(final[name], d.Attempt)
					}
					if name == "panic" {
						panic("bug")
					}
					return errBusy
				}
				r := job.NewRouter()
				plain.Work(r, fail)
				if how != "late" {
					patient.Work(r, fail)
				}
				handler := r.Handler()
				if how == "wrapped" {
					handler = func(ctx context.Context, d *settle.Delivery) settle.Outcome { return r.Handler()(ctx, d) }
				}
				w := newWorker()
				rt := &settle.Runtime{Logger: slog.New(slog.NewTextHandler(w, nil))}
				sub := rt.Handle(w.queue, handler, settle.Options{MaxAttempts: 25, DeadLetter: "dead"})
				go func() { assert.NoError(t, rt.Run(t.Context())) }()
				require.NoError(t, sub.WaitOpen(t.Context()))
				if how == "late" {
					patient.Work(r, fail)
				}

				resumed, err := patient.Message("resumed") // as after a restart
				require.NoError(t, err)
				w.queue.PublishAttempt(29, resumed)
				crashed, err := patient.Message("crashed")
				require.NoError(t, err)
				w.queue.PublishAttempt(31, crashed)
				enqueue(t, w.queue, patient, "type")
				enqueue(t, w.queue, patient, "panic")
				enqueue(t, w.queue, job.Define[string]("former."+how), "former name")
				enqueue(t, w.queue, patient, "header below the type", job.AttemptLimit(27))
				enqueue(t, w.queue, patient, "header above the type", job.AttemptLimit(40))
				enqueue(t, w.queue, plain, "other type")
				enqueue(t, w.queue, plain, "header above the queue", job.AttemptLimit(28))
				assert.Len(t, w.causes(t), 9)
				require.NoError(t, rt.Shutdown(t.Context()))

				want := map[string]int{
					"type": 30, "panic": 30, "former name": 30, "header below the type": 27, "header above the type": 30,
					"other type": 25, "header above the queue": 25,
				}
				for name, last := range want {
					assert.Equal(t, []int{last}, final[name], name)
				}
				want["resumed"] = 2
				assert.Equal(t, want, runs)
				assert.Equal(t, 1, w.logged(`max_attempts=40 effective=30 hint="set job.MaxAttempts or Options.MaxAttempts to at least 40"`))
			})
		})
	}
}

// cappedSource is a queue whose server allows three attempts.
type cappedSource struct{ settle.Source }

func (s cappedSource) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if r.MaxAttempts > 3 {
		return nil, &settle.ConfigError{Source: s.Name(), Setting: "MaxAttempts", Reason: "the server allows 3", Fix: "replace the queue"}
	}
	return s.Source.Open(ctx, r)
}

func TestMaxAttempts_FailsTheStartIfTheSourceCannotApplyIt(t *testing.T) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	table := sqlq.Standard("uncounted", "main")
	table.Attempt = ""
	uncounted := db.Queue(table)
	require.NoError(t, uncounted.CreateTable(t.Context()))

	r := job.NewRouter()
	job.Define[int]("persistent", job.MaxAttempts(4)).Work(r, func(context.Context, int, *settle.Delivery) error { return nil })
	for want, c := range map[string]struct {
		source  settle.Source
		options settle.Options
	}{
		`job "persistent" raises MaxAttempts to 4`:                             {cappedSource{newWorker().queue}, settle.Options{MaxAttempts: 3, DeadLetter: "dead"}},
		`job "persistent" has an attempt limit, but the source does not count`: {uncounted, settle.Options{}},
	} {
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		sub := rt.Handle(c.source, r.Handler(), c.options)
		ctx, stop := context.WithCancel(t.Context())
		go func() {
			if sub.WaitOpen(ctx) == nil {
				stop()
			}
		}()
		err := rt.Run(ctx)
		stop()
		assert.ErrorAs(t, err, new(*settle.ConfigError))
		assert.ErrorContains(t, err, want)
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
		assert.Equal(t, 1, w.logged("job's attempt limit has no effect: the queue does not count attempts"))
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
