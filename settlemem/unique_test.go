package settlemem_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
)

// receiveOne opens a session and returns a delivery, and the function that settles it.
func receiveOne(t *testing.T, q *settlemem.Queue) (*settle.Delivery, func(settle.Verdict)) {
	t.Helper()
	c, err := q.Open(t.Context(), settle.Registration{Notify: func(settle.Notice) {}})
	require.NoError(t, err)
	buf := make([]*settle.Delivery, 1)
	_, err = c.Receive(t.Context(), buf)
	require.NoError(t, err)
	return buf[0], func(v settle.Verdict) {
		batch := []settle.Settlement{{Delivery: buf[0], Verdict: v}}
		c.Settle(t.Context(), batch)
		require.NoError(t, batch[0].Err)
	}
}

func TestUniqueWhileWaiting_GivesARunOneSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := new(settlemem.Broker).Queue("jobs")
		m := settle.Message{Unique: settle.Unique{Key: "k", Scope: settle.UniqueWhileWaiting, Tell: true}}
		require.NoError(t, q.Publish(t.Context(), m))
		require.ErrorIs(t, q.Publish(t.Context(), m), settle.ErrDuplicate)
		_, finish := receiveOne(t, q)
		require.NoError(t, q.Publish(t.Context(), m))
		finish(settle.Verdict{Action: settle.ActionAck})
		require.ErrorIs(t, q.Publish(t.Context(), m), settle.ErrDuplicate, "the successor keeps the key")
		_, finish = receiveOne(t, q)
		finish(settle.Verdict{Action: settle.ActionRetry, Delay: time.Hour})
		require.ErrorIs(t, q.Publish(t.Context(), m), settle.ErrDuplicate, "a retry delay counts as waiting")
		assert.Equal(t, 1, q.Len())
	})
}

func TestUniqueReplace_ReplacesOnlyTheWaitingMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := new(settlemem.Broker).Queue("jobs")
		publish := func(body string, delay time.Duration, priority int) {
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte(body), Delay: delay, Priority: priority, Unique: settle.Unique{Key: "k", Replace: true}}))
		}
		began := time.Now()
		publish("first", time.Hour, 1)
		publish("soon", time.Second, 0)
		publish("later", time.Minute, 2)
		require.Equal(t, 1, q.Len())
		d, finish := receiveOne(t, q)
		assert.Equal(t, "later", string(d.Body))
		assert.Equal(t, time.Minute, time.Since(began))

		publish("second", time.Hour, 0)
		finish(settle.Verdict{Action: settle.ActionRetry})
		publish("third", 0, 0)
		assert.Equal(t, 2, q.Len())
		d, _ = receiveOne(t, q)
		assert.Equal(t, "third", string(d.Body))
		assert.Equal(t, 1, q.Len(), "the superseded message is dropped")
	})
}

func TestUniqueScope_RejectsInvalidCombinations(t *testing.T) {
	q := new(settlemem.Broker).Queue("jobs")
	for want, m := range map[string]settle.Message{
		"Unique.Scope 7 is invalid":                {Unique: settle.Unique{Key: "k", Scope: 7}},
		"Unique.Scope is set without Unique.Key":   {Unique: settle.Unique{Scope: settle.UniqueWhileWaiting}},
		"Unique.Replace is set without Unique.Key": {Unique: settle.Unique{Replace: true}},
		"Unique.Scope and Unique.For":              {Unique: settle.Unique{Key: "k", Scope: settle.UniqueWhileWaiting, For: time.Hour}},
		"MaxWait is set without Unique.Replace":    {Unique: settle.Unique{Key: "k", MaxWait: time.Hour}},
		"MaxWait 1s is less than the delay":        {Unique: settle.Unique{Key: "k", Replace: true, MaxWait: time.Second}, Delay: time.Hour},
		"MaxWait -1s is less than the delay":       {Unique: settle.Unique{Key: "k", Replace: true, MaxWait: -time.Second}},
		"Unique.Replace and Unique.Tell":           {Unique: settle.Unique{Key: "k", Replace: true, Tell: true}},
	} {
		err := q.Publish(t.Context(), m)
		assert.ErrorContains(t, err, want)
		assert.True(t, settle.IsPermanent(err), want)
	}
	assert.Zero(t, q.Len())
}

func TestUnique_IsFreedByAnExpiredMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := new(settlemem.Broker).Queue("jobs")
		m := settle.Message{Expires: time.Hour, Unique: settle.Unique{Key: "k", Tell: true}}
		require.NoError(t, q.Publish(t.Context(), m))
		require.ErrorIs(t, q.Publish(t.Context(), m), settle.ErrDuplicate)
		time.Sleep(time.Hour)
		require.NoError(t, q.Publish(t.Context(), m))
		require.ErrorIs(t, q.Publish(t.Context(), m), settle.ErrDuplicate)
	})
}

func TestReleaseUnique_FreesAHeldKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := new(settlemem.Broker).Queue("jobs")
		m := settle.Message{Unique: settle.Unique{Key: "k", For: time.Hour, Tell: true}}
		require.ErrorIs(t, q.ReleaseUnique(t.Context(), "k"), sqlq.ErrNotFound)
		require.NoError(t, q.Publish(t.Context(), m))
		until, err := q.GetUniqueHold(t.Context(), "k")
		require.NoError(t, err)
		assert.Equal(t, time.Hour, time.Until(until))
		require.NoError(t, q.ReleaseUnique(t.Context(), "k"))
		_, err = q.GetUniqueHold(t.Context(), "k")
		require.ErrorIs(t, err, sqlq.ErrNotFound)
		require.NoError(t, q.Publish(t.Context(), m))
	})
}

func TestUniqueReplace_SuccessorWaitsForTheSupersededMessage(t *testing.T) {
	for _, action := range []settle.Action{settle.ActionAck, settle.ActionRetry, settle.ActionSnooze, settle.ActionRelease} {
		synctest.Test(t, func(t *testing.T) {
			q := new(settlemem.Broker).Queue("jobs")
			replace := settle.Unique{Key: "k", Replace: true}
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("old"), Unique: replace}))
			_, finish := receiveOne(t, q)
			require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: replace}, settle.Message{Body: []byte("new"), Unique: replace}))
			began := time.Now()
			// Between two checks of the successor, so that the superseded message is dropped first.
			time.AfterFunc(time.Minute+time.Nanosecond, func() { finish(settle.Verdict{Action: action}) })
			d, _ := receiveOne(t, q)
			assert.Equal(t, "new", string(d.Body), action)
			assert.GreaterOrEqual(t, time.Since(began), time.Minute, action)
			assert.Equal(t, 1, q.Len(), action)
		})
	}
}

func TestUniqueReplace_ReadyMessageKeepsItsPosition(t *testing.T) {
	q := new(settlemem.Broker).Queue("jobs")
	replace := settle.Unique{Key: "k", Replace: true}
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("before")}, settle.Message{Unique: replace}, settle.Message{Body: []byte("after")},
		settle.Message{Body: []byte("new"), Delay: time.Hour, Unique: replace}))
	for _, want := range []string{"before", "new", "after"} {
		d, _ := receiveOne(t, q)
		require.Equal(t, want, string(d.Body))
	}
}

func TestUniqueMaxWait_LimitsThePostponement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := new(settlemem.Broker).Queue("jobs")
		began := time.Now()
		for i := range 10 {
			time.AfterFunc(time.Duration(i)*time.Second, func() {
				assert.NoError(t, q.Publish(t.Context(), settle.Message{
					Body: []byte{byte(i)}, Delay: 2500 * time.Millisecond, Unique: settle.Unique{Key: "k", Replace: true, MaxWait: 10 * time.Second},
				}))
			})
		}
		d, _ := receiveOne(t, q)
		assert.Equal(t, []byte{9}, d.Body)
		assert.Equal(t, 9500*time.Millisecond, time.Since(began))
	})
}
