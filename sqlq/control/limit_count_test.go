package control

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestSetLimit_KeepsUpTo10000LimitsInOneRow(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	ctx := t.Context()
	require.NoError(t, f.ctl.update(ctx, "jobs", func(q *queueState) error {
		for i := range 9_999 {
			q.Limits = append(q.Limits, storedLimit{By: text(ByKey), Key: text(fmt.Sprintf("tenant-%04d", i)), Concurrency: 1})
		}
		return nil
	}))
	f.limit(Limit{Concurrency: 5})
	snap, err := f.ctl.store.read(ctx, queuesParent)
	require.NoError(t, err)
	require.Len(t, snap.rows, 1)
	var stored queueState
	require.NoError(t, f.ctl.store.decode("", snap.rows[digest("jobs")], &stored))
	assert.Len(t, stored.Limits, 10_000)

	err = f.ctl.SetLimit(ctx, "jobs", Limit{By: ByKey, Key: "one more", Concurrency: 1})
	assert.ErrorAs(t, err, new(*settle.ConfigError))
	assert.NoError(t, f.ctl.SetLimit(ctx, "jobs", Limit{Concurrency: 6}), "replacing a limit")
	assert.NoError(t, f.ctl.SetLimit(ctx, "other", Limit{Concurrency: 6}), "the maximum is per queue")
}
