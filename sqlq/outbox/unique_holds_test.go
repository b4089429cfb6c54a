package outbox_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

func TestReleaseUnique_FreesTheKeyOfOneDestination(t *testing.T) {
	everyStore(t, func(t *testing.T, s store) {
		_, box, _ := standard(t, s)
		ctx := t.Context()
		m := settle.Message{To: "orders", Unique: settle.Unique{Key: "k", For: time.Hour, Tell: true}}
		require.NoError(t, box.Publisher().Publish(ctx, m))
		until, err := box.GetUniqueHold(ctx, "orders", "k")
		require.NoError(t, err)
		assert.WithinDuration(t, time.Now().Add(time.Hour), until, 10*time.Minute)
		require.ErrorIs(t, box.ReleaseUnique(ctx, "elsewhere", "k"), sqlq.ErrNotFound)
		require.ErrorIs(t, box.Publisher().Publish(ctx, m), settle.ErrDuplicate)
		require.NoError(t, box.ReleaseUnique(ctx, "orders", "k"))
		require.NoError(t, box.Publisher().Publish(ctx, m))
	})
}

func TestRecord_RejectsScopeAndReplace(t *testing.T) {
	onStores(t, []string{inSQLite}, func(t *testing.T, s store) {
		_, box, _ := standard(t, s)
		for _, u := range []settle.Unique{{Key: "k", Scope: settle.UniqueWhileWaiting}, {Key: "k", Replace: true}} {
			err := box.Publisher().Publish(t.Context(), settle.Message{To: "orders", Unique: u})
			assert.ErrorContains(t, err, "publish to a queue table")
			assert.True(t, settle.IsPermanent(err))
		}
	})
}
