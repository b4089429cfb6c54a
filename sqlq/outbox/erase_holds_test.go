package outbox_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

func TestErase_FreesOnlyThePeriodOfItsRecord(t *testing.T) {
	everyStore(t, func(t *testing.T, s store) {
		_, box, _ := standard(t, s)
		ctx := t.Context()
		record := func(name, key string, period time.Duration) error {
			return box.Publisher().Publish(ctx, settle.Message{To: "orders", Key: name, Unique: settle.Unique{Key: key, For: period, Tell: true}})
		}
		erase := func(name string, want int64) {
			n, err := box.Erase(ctx, sqlq.JobFilter{Key: name})
			require.NoError(t, err)
			require.Equal(t, want, n)
		}
		require.NoError(t, record("first", "released", time.Hour))
		require.NoError(t, box.ReleaseUnique(ctx, "orders", "released"))
		require.NoError(t, record("second", "released", time.Hour))
		require.NoError(t, record("first", "over", time.Microsecond))
		require.Eventually(t, func() bool { return record("second", "over", time.Hour) == nil }, time.Minute, time.Millisecond)

		erase("first", 2)
		for _, key := range []string{"released", "over"} {
			assert.ErrorIs(t, record("third", key, time.Hour), settle.ErrDuplicate, key)
		}
		erase("second", 2)
		for _, key := range []string{"released", "over"} {
			assert.NoError(t, record("third", key, time.Hour), key)
		}
	})
}
