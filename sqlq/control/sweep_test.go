package control

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/engine"
)

// slowSteps is a pool on which each statement of a transaction takes 300 ms.
type slowSteps struct{ engine.DB }

func (p slowSteps) Batch(ctx context.Context, steps []engine.Step) error {
	if !ctxtime.Sleep(ctx, time.Duration(len(steps))*300*time.Millisecond) {
		return ctx.Err()
	}
	return p.DB.Batch(ctx, steps)
}

func TestSweep_AdvancesWhenDeletionIsSlow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &newFleet(t, sqltest.Postgres).ctl.store
		var expired []*change
		for i := range maxIDs {
			expired = append(expired, &change{parent: "usage", id: fmt.Sprint(i), state: "{}", expires: 1})
		}
		require.NoError(t, s.swap(t.Context(), expired))
		s.DB.Durable = slowSteps{s.DB.Durable}

		ctx, cancel := context.WithTimeout(t.Context(), sweepEvery)
		defer cancel()
		require.Error(t, s.sweep(ctx, "usage"), "one round is too short for all rows")
		left := sqltest.One[int](t, s.DB, "SELECT count(*) FROM "+s.Ref()+" WHERE parent = 'usage'")
		assert.Less(t, left, maxIDs/2)
	})
}
