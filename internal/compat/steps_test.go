package compat

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// The release left one job in a sleep, and one between the steps of a loop's second iteration. It also listed the
// key that it gives each of their steps.
func TestReleasedSteps_FinishWithTheSameKeys(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			db := loadNamed(t, kind, "steps-4aa82902", 23).db.Database()
			listed, _, err := engine.NewQueue(db, sqlq.Jobs("jobs", "keys")).List(t.Context(), sqlq.ListQuery{})
			require.NoError(t, err)
			want := map[string]string{}
			for _, info := range listed {
				var key string
				require.NoError(t, json.Unmarshal(info.Message.Body, &key))
				want[info.Message.Key] = key
			}
			require.Len(t, want, 22)
			for _, stored := range []string{"sleep: notice", "loop: notice", "loop: page 0", "loop: render 0", "loop: send 0", "loop: render 1"} {
				delete(want, stored)
			}

			keys := map[string]string{} // of the functions that run
			var finished log
			router := job.NewRouter()
			task.Work(router, func(ctx context.Context, stoppedIn string, d *settle.Delivery) error {
				defer finished.add([]byte(stoppedIn), d.Attempt)
				step := func(ctx context.Context, name, position string) {
					result, err := job.Step(ctx, name, func(ctx context.Context) (string, error) {
						keys[stoppedIn+": "+position] = job.IdempotencyKey(ctx)
						return position, nil
					})
					assert.NoError(t, err)
					assert.Equal(t, position, result)
				}
				step(ctx, "send", "notice")
				assert.NoError(t, job.Sleep(ctx, "wait", time.Hour), "its stored end has passed")
				_, err := job.Loop(ctx, "pages", 0, func(ctx context.Context, page int) (int, bool, error) {
					keys[fmt.Sprint(stoppedIn, ": page ", page)] = job.IdempotencyKey(ctx)
					step(ctx, "render", fmt.Sprint("render ", page))
					step(ctx, "send", fmt.Sprint("send ", page))
					return page + 1, page < 2, nil
				})
				assert.NoError(t, err)
				step(ctx, "publish", "publish")
				return nil
			})
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Handle(engine.NewQueue(db, sqlq.Jobs("jobs", "steps")), router.Handler(), settle.Options{Workers: 1})
			})
			finished.await(t, 2)
			require.NoError(t, stop())
			assert.Equal(t, map[string][]int{"sleep": {1}, "loop": {1}}, finished.values)
			assert.Equal(t, want, keys)
		})
	}
}
