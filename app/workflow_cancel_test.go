package app_test

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func TestCancel_KeepsEveryParallelStepThatFinishesMeanwhile(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		names := []string{"charge", "reserve", "notify"}
		var begun sync.WaitGroup
		begun.Add(len(names))
		cancelled := make(chan struct{})
		returned := make(chan error, 1)
		id := f.enqueue("paid", func(ctx context.Context, _ *settle.Delivery) (string, error) {
			var functions []func(context.Context) error
			for _, name := range names {
				functions = append(functions, func(ctx context.Context) error {
					_, err := job.Step(ctx, name, func(context.Context) (string, error) {
						begun.Done()
						<-cancelled
						return name, nil
					})
					return err
				})
			}
			err := job.Parallel(ctx, functions...)
			_, later := job.Step(context.WithoutCancel(ctx), "later", func(context.Context) (int, error) { return 0, nil })
			returned <- later
			return "", err
		})
		f.start()
		begun.Wait()
		assert.NoError(t, f.main.Cancel(t.Context(), id))
		close(cancelled)
		assert.Error(t, <-returned)
		for _, name := range names {
			assert.Equal(t, `"`+name+`"`, string(f.entry(id, name).Value))
		}
		assert.Zero(t, f.entry(id, "later"), "no further step starts")
	})
}

func TestCancel_ReachesTheChildrenOfADeadDescendant(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("leaf", awaitsApproval(days))
		f.define("dies", func(ctx context.Context, d *settle.Delivery) (string, error) {
			return "", job.Parallel(ctx, func(context.Context) error { return errBroken }, func(ctx context.Context) error {
				_, err := calls([]string{"leaf"})(ctx, d)
				return err
			})
		})
		f.define("middle", calls([]string{"dies"}))
		cancelled := f.enqueue("root", calls([]string{"middle"}))
		kept := f.enqueue("root", calls([]string{"middle"}))
		f.start()
		leafOf := func(id string) string {
			for range 3 {
				f.until(id, endedAs(sqlq.FinalDead))
				id = f.children(id, "all")[0]
			}
			f.until(id, isWaiting)
			return id
		}
		leaf, keptLeaf := leafOf(cancelled), leafOf(kept)

		f.define("root", awaitsApproval(days))
		require.NoError(t, f.main.Resume(t.Context(), cancelled))
		f.until(cancelled, isWaiting)
		require.NoError(t, f.main.Cancel(t.Context(), cancelled))
		f.until(leaf, endedAs(sqlq.FinalCancelled))
		f.send(keptLeaf, "the children of a dead job continue")
		f.result(keptLeaf)
	})
}
