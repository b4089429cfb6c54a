package app_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func TestVersion_KeepsEachJobOnItsPath(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		var effects sync.Map
		step := func(ctx context.Context, order, name string) error {
			_, err := job.Step(ctx, name, func(context.Context) (bool, error) {
				before, _ := effects.LoadOrStore(order, "")
				effects.Store(order, before.(string)+name+" ")
				return true, nil
			})
			return err
		}
		handle := func(ctx context.Context, order string, _ *settle.Delivery) (err error) {
			if job.VersionOf(ctx) == 1 {
				err = step(ctx, order, "charge")
			} else if err = step(ctx, order, "authorize"); err == nil {
				err = step(ctx, order, "capture")
			}
			if err == nil {
				_, _, err = approval.Await(ctx, days)
			}
			return err
		}
		// The two types stand for one type in the workers of two deploys. Renaming a job passes it to the other worker.
		v1, v2 := job.Define[string]("order.v1"), job.Define[string]("order.v2", job.Version(2))
		v1.Work(f.Router, handle)
		v2.Work(f.Router, handle)
		f.Router.UnknownGrace = -1
		f.start()
		asJSON := map[string]string{"postgres": "::jsonb"}[f.db.Dialect.Name()]
		deploy := func(id string, from, to *job.Type[string]) {
			sqltest.Exec(t, f.db, fmt.Sprintf("UPDATE jobs SET headers = replace(concat(headers, ''), '%s', '%s')%s WHERE id = %s", from.Name(), to.Name(), asJSON, id))
		}

		old, err := v1.Enqueue(t.Context(), f.main, "old")
		require.NoError(t, err)
		current, err := v2.Enqueue(t.Context(), f.main, "new")
		require.NoError(t, err)
		f.until(old, isWaiting)
		f.until(current, isWaiting)
		deploy(old, v1, v2)
		deploy(current, v2, v1)
		f.send(old, "yes")
		f.send(current, "yes")
		f.until(old, endedAs(sqlq.FinalSucceeded))
		assert.Contains(t, f.until(current, endedAs(sqlq.FinalDead)).Cause, "the job has version 2, but this worker has version 1")

		deploy(current, v1, v2)
		require.NoError(t, f.main.Resume(t.Context(), current))
		f.until(current, endedAs(sqlq.FinalSucceeded))
		for order, want := range map[string]string{"old": "charge ", "new": "authorize capture "} {
			got, _ := effects.Load(order)
			assert.Equal(t, want, got)
		}
	})
}
