package consume

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// A row that is deferred repeatedly waits from seconds up to minutes. Once it is due again, normal
// claims exclude it until it has been tried alone.
func TestQuarantine_BacksOffExponentially(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o quarantine
		assert.Equal(t, never, o.next())
		assert.Empty(t, o.excluded())
		last := time.Duration(0)
		for range 20 {
			pause := o.pause(int64(7))
			assert.GreaterOrEqual(t, pause, last)
			last = pause
			assert.False(t, o.deferRow(int64(7), time.Now(), pause, false, 10))
			assert.Empty(t, o.excluded(), "the row is not due in the database, so claims need not exclude it")
			assert.Empty(t, o.due(1))
			assert.Equal(t, pause, o.next())
			time.Sleep(pause)
			assert.Equal(t, []any{int64(7)}, o.excluded(), "the row would fail a whole batch")
			assert.Equal(t, []any{int64(7)}, o.due(1))
			assert.Empty(t, o.due(1), "only one caller gets the row")
			assert.Equal(t, []any{int64(7)}, o.excluded())
		}
		assert.Equal(t, maxPause, last)
		o.free([]any{int64(7)})
		assert.Empty(t, o.excluded(), "a freed row is claimed normally")
		assert.Equal(t, maxPause, o.pause(int64(7)), "the backoff is kept until the row is settled")
		o.forget(int64(7))
		assert.Equal(t, minPause, o.pause(int64(7)))
	})
}

func TestQuarantine_EvictsRowDueSoonestWhenFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o quarantine
		for id := range int64(3) {
			assert.False(t, o.deferRow(id, time.Now(), minPause, true, 3))
			time.Sleep(time.Millisecond)
		}
		assert.True(t, o.deferRow([]byte("x"), time.Now(), minPause, true, 3), "deferRow reports the overflow")
		assert.ElementsMatch(t, []any{int64(1), int64(2), []byte("x")}, o.excluded())
	})
}

// The backoff grows for evicted rows too. Evicting a row that only the quarantine excludes from
// claims makes overflows report true for a while.
func TestQuarantine_BacksOffEvictedRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o quarantine
		last := time.Duration(0)
		for range 5 {
			for id := range int64(10) {
				last = o.pause(id)
				o.deferRow(id, time.Now(), last, false, 3)
			}
		}
		assert.Equal(t, minPause<<4, last)
		assert.False(t, o.overflows())
		for id := range int64(10) {
			o.deferRow(id, time.Now(), last, true, 3)
		}
		assert.True(t, o.overflows())
		time.Sleep(minPause)
		assert.False(t, o.overflows())
	})
}
