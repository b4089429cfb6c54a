package main

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// newLimitsApp returns an app whose database the command uses.
func newLimitsApp(t *testing.T) *app.App[*sqlite.Queue] {
	t.Helper()
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	a := app.New(db, app.Config{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, a.Migrate(t.Context()))
	return a
}

func useTemporaryDatabase(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
}

func TestLimitsSet_LiftsOnlyWhatIsNone(t *testing.T) {
	const (
		acme        = "-by key -key acme "
		keepWorkers = "add -concurrency 2 to keep it, or -concurrency none to lift it"
		keepRate    = "add -rate 5 to keep it, or -rate none to lift it"
	)
	forAcme := func(concurrency int, rate float64) control.Limit {
		return control.Limit{By: control.ByKey, Key: "acme", Concurrency: concurrency, Rate: rate}
	}
	general := []control.Limit{{By: control.ByKey, Concurrency: 2, Rate: 5}}
	bursting := []control.Limit{{Concurrency: 2, Rate: 5, Burst: 9}}
	useTemporaryDatabase(t)
	ctl := newLimitsApp(t).Control
	for _, c := range []struct {
		before []control.Limit
		flags  string
		want   any // the limit, or a part of the error
	}{
		{general, acme + "-concurrency 0", "-concurrency 0 is rejected"},
		{nil, acme + "-rate 0", "-rate 0 is rejected"},
		{nil, acme + "-rate 1e-400", "-rate 0 is rejected"},
		{nil, "-concurrency 00 -rate 3", "pause it"},
		{nil, "-rate 3 -burst 0", `-burst "0" is invalid`},
		{nil, "-rate NaN", `-rate "NaN" is invalid`},
		{nil, "-rate Inf", `-rate "Inf" is invalid`},
		{nil, "-concurrency 1.5", `-concurrency "1.5" is invalid`},
		{nil, "-concurrency= -rate 3", "must not be empty"},
		{[]control.Limit{{Concurrency: 2}}, "-rate 5", keepWorkers},
		{general, acme + "-rate 3", keepWorkers},
		{general, acme + "-concurrency none", keepRate},
		{general, "-by key -concurrency 1", keepRate},
		{bursting, "-concurrency 2 -rate 3", "add -burst 9 to keep it, or -burst none"},
		{general, "-by key -concurrency none -rate none", "settle limits remove"},
		{general, acme + "-concurrency none -rate none", forAcme(0, 0)},
		{general, acme + "-concurrency none -rate 3", forAcme(0, 3)},
		{append(general, forAcme(0, 1)), acme + "-rate 3", forAcme(0, 3)},
		{[]control.Limit{{Concurrency: 2}}, acme + "-rate 3", forAcme(0, 3)},
		{bursting, "-concurrency 1 -rate none", control.Limit{Concurrency: 1}},
		{bursting, "-concurrency 2 -rate 3 -burst none", control.Limit{Concurrency: 2, Rate: 3}},
	} {
		t.Run(c.flags, func(t *testing.T) {
			source := new(settlemem.Broker).Queue(strings.ReplaceAll(t.Name(), "/", "."))
			queue := control.NameOf(source)
			registerSources(t, ctl, source)
			for _, l := range c.before {
				require.NoError(t, ctl.SetLimit(t.Context(), queue, l))
			}
			args := strings.Fields("limits set " + c.flags + " " + queue)
			dryRun := call(t, "", append(args, "-dry-run")...)
			result := call(t, "", args...)
			assert.Equal(t, result.errs, dryRun.errs)
			state, err := ctl.Queue(t.Context(), queue)
			require.NoError(t, err)
			if want, isRejected := c.want.(string); isRejected {
				assert.Equal(t, exitUsage, result.code)
				assert.Contains(t, result.errs, want)
				assert.ElementsMatch(t, c.before, state.Limits)
				return
			}
			assert.Empty(t, result.errs)
			assert.Contains(t, state.Limits, c.want)
		})
	}
}

func TestLimitRows_MarkAnExemptKey(t *testing.T) {
	t.Parallel()
	rows := limitRows(control.Queue{Name: "q", Known: true, Limits: []control.Limit{{By: control.ByKey, Key: "vip"}}}, waiting.Demand{})
	require.Len(t, rows, 1)
	assert.Contains(t, rows[0], "exempt")
}

// These are the commands of "Hold one tenant back" in docs/shared-limits.md.
func TestPause_HoldsOneTenantBack(t *testing.T) {
	const backlog = 30
	charge := job.Define[string]("charge")
	for _, c := range []struct {
		name, general string
		options       []app.Option
	}{
		{name: "default"},
		{name: "fair with a general limit", general: "-concurrency 2 -rate 100 -burst 50", options: []app.Option{app.FairBy(control.ByKey)}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.name != "default" {
				services.Extended(t)
			}
			useTemporaryDatabase(t)
			synctest.Test(t, func(t *testing.T) {
				done := map[string]*atomic.Int64{"acme": {}, "other": {}}
				deploy := func() (orders *sqlite.Queue, stop func()) {
					a := newLimitsApp(t)
					orders = a.Queue("orders", 4, c.options...)
					charge.Work(a.Router, func(_ context.Context, tenant string, d *settle.Delivery) error {
						assert.Equal(t, 1, d.Attempt)
						done[tenant].Add(1)
						return nil
					})
					ctx, cancel := context.WithCancel(t.Context())
					result := make(chan error, 1)
					go func() { result <- a.Run(ctx) }()
					synctest.Wait()
					return orders, func() {
						cancel()
						assert.NoError(t, <-result)
					}
				}
				orders, stop := deploy()
				defer func() { stop() }()
				enqueue := func(tenants ...string) {
					for _, tenant := range tenants {
						for range backlog {
							_, err := charge.Enqueue(t.Context(), orders, tenant, job.Key(tenant))
							require.NoError(t, err)
						}
					}
					time.Sleep(10 * time.Second)
				}
				command := func(args string) {
					result := call(t, "", strings.Fields(args+" orders")...)
					require.Zero(t, result.code, result.errs)
					assert.Empty(t, result.errs)
					time.Sleep(2 * time.Second) // the time in which a change takes effect
				}
				time.Sleep(time.Second)
				if c.general != "" {
					command("limits set -by key " + c.general)
				}
				enqueue("acme")
				require.EqualValues(t, backlog, done["acme"].Swap(0))

				command("pause -by key -key acme")
				enqueue("acme", "other")
				assert.EqualValues(t, backlog, done["other"].Load())
				stop()
				orders, stop = deploy()
				enqueue("other")
				assert.EqualValues(t, 2*backlog, done["other"].Load())
				assert.Zero(t, done["acme"].Load())

				command("resume -by key -key acme")
				time.Sleep(5 * time.Second)
				assert.EqualValues(t, backlog, done["acme"].Load())
			})
		})
	}
}
