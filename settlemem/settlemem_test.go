package settlemem_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

var errTest = errors.New("an error of the test")

// run runs a runtime with one handler until the test ends.
func run(t *testing.T, queue *settlemem.Queue, h settle.Handler, o settle.Options) {
	t.Helper()
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(queue, h, o)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		assert.NoError(t, <-done)
	})
}

// Delays follow the fake clock, whether the process or the broker applies them.
func TestDelaysUnderAFakeClock(t *testing.T) {
	for _, place := range []settle.DelayPlace{settle.DelayInProcess, settle.DelayBySource} {
		synctest.Test(t, func(t *testing.T) {
			broker := &settlemem.Broker{Delay: place}
			queue := broker.Queue("queue")
			begin := time.Now()
			var at []time.Duration
			run(t, queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				at = append(at, time.Since(begin))
				if d.Attempt < 3 {
					return settle.RetryAfter(time.Hour, errTest)
				}
				return settle.Ack()
			}, settle.Options{})
			require.NoError(t, queue.Publish(t.Context(), settle.Message{Delay: time.Minute}))
			require.NoError(t, queue.WaitEmpty(t.Context()))
			assert.Equal(t, []time.Duration{time.Minute, time.Minute + time.Hour, time.Minute + 2*time.Hour}, at)
		})
	}
}

func TestPriorities(t *testing.T) {
	var broker settlemem.Broker
	queue := broker.Queue("queue")
	var got string
	for i, priority := range []int{0, 5, -1, 5, 2} {
		require.NoError(t, queue.Publish(t.Context(), settle.Message{Priority: priority, Body: []byte{byte('a' + i)}}))
	}
	for _, m := range queue.Messages() {
		got += string(m.Body)
	}
	assert.Equal(t, "bdeac", got)
	got = ""
	run(t, queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		got += string(d.Body)
		return settle.Ack()
	}, settle.Options{})
	require.NoError(t, queue.WaitEmpty(t.Context()))
	assert.Equal(t, "bdeac", got)
}

func TestDeadLetter_HasCauseAttemptAndSource(t *testing.T) {
	var broker settlemem.Broker
	queue := broker.Queue("queue")
	run(t, queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(errTest) },
		settle.Options{MaxAttempts: 3, DeadLetter: "dead"})
	require.NoError(t, queue.Publish(t.Context(), settle.Message{ID: "1", Body: []byte("body"), Headers: settle.Headers{"mine": "kept"}}))
	require.NoError(t, queue.WaitEmpty(t.Context()))
	dead := broker.Queue("dead").Messages()
	require.Len(t, dead, 1)
	assert.NotEmpty(t, dead[0].Headers.Get(settle.HeaderDeadAt))
	delete(dead[0].Headers, settle.HeaderDeadAt)
	assert.Equal(t, settle.Message{ID: "1", Body: []byte("body"), Headers: settle.Headers{
		"mine": "kept", settle.HeaderDeadCause: errTest.Error(), settle.HeaderDeadAttempt: "3", settle.HeaderDeadSource: queue.Name(),
	}}, dead[0])
}

func TestReleasedMessagesKeepTheirOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broker settlemem.Broker
		queue := broker.Queue("queue")
		for i := range 5 {
			require.NoError(t, queue.Publish(t.Context(), settle.Message{ID: fmt.Sprint(i)}))
		}
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome {
			time.Sleep(time.Second)
			return settle.Ack()
		}, settle.Options{})
		done := make(chan error, 1)
		go func() { done <- rt.Run(t.Context()) }()
		synctest.Wait()
		require.NoError(t, rt.Shutdown(t.Context()))
		require.NoError(t, <-done)
		var ids []string
		for _, m := range queue.Messages() {
			ids = append(ids, m.ID)
		}
		assert.Equal(t, []string{"1", "2", "3", "4"}, ids)
	})
}

func TestPublishToAnotherQueue(t *testing.T) {
	var broker settlemem.Broker
	require.NoError(t, broker.Queue("a").Publish(t.Context(), settle.Message{To: "b"}))
	assert.Equal(t, 0, broker.Queue("a").Len())
	assert.Equal(t, 1, broker.Queue("b").Len())
}

func TestWaitEmpty_ErrorCountsRemainingMessages(t *testing.T) {
	var broker settlemem.Broker
	queue := broker.Queue("queue")
	require.NoError(t, queue.Publish(t.Context(), settle.Message{}, settle.Message{}))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := queue.WaitEmpty(ctx)
	assert.ErrorIs(t, err, context.Canceled)
	assert.ErrorContains(t, err, `queue "queue" still has 2 messages`)
}

func TestDeadLetter_MustBeAnotherQueue(t *testing.T) {
	var broker settlemem.Broker
	rt := &settle.Runtime{}
	rt.Handle(broker.Queue("queue"), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() },
		settle.Options{MaxAttempts: 1, DeadLetter: "queue"})
	var config *settle.ConfigError
	require.ErrorAs(t, rt.Run(t.Context()), &config)
	assert.Equal(t, "DeadLetter", config.Setting)
}

// A typical test publishes a message, waits until the queue is empty, and checks the result.
func ExampleBroker() {
	var broker settlemem.Broker
	emails := broker.Queue("emails")
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(emails, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		return settle.DeadLetter(errors.New("no such mailbox"))
	}, settle.Options{DeadLetter: "emails.dead"})
	ctx, stop := context.WithTimeout(context.Background(), time.Minute)
	defer stop()
	go rt.Run(ctx)

	_ = emails.Publish(ctx, settle.Message{Body: []byte("hello")})
	_ = emails.WaitEmpty(ctx)
	for _, m := range broker.Queue("emails.dead").Messages() {
		fmt.Printf("%s: %s\n", m.Body, m.Headers.Get(settle.HeaderDeadCause))
	}
	_ = rt.Shutdown(ctx)
	// Output: hello: no such mailbox
}

// A requested delay is not consumer lag, so it does not count towards the age.
func TestDepth_AgeStartsWhenMessageIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := new(settlemem.Broker).Queue("reminders")
		require.NoError(t, q.Publish(t.Context(), settle.Message{Delay: time.Hour}))
		time.Sleep(time.Hour + time.Second)
		depth, err := q.Depth(t.Context(), "")
		require.NoError(t, err)
		assert.Equal(t, time.Second, *depth.Age)
	})
}

func TestSubscriptionDepth_CountsMessagesByState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broker settlemem.Broker
		var rt settle.Runtime
		queue := broker.Queue("queue")
		sub := rt.Handle(queue, nil, settle.Options{DeadLetter: "dead"})
		require.NoError(t, queue.Publish(t.Context(), settle.Message{}, settle.Message{}, settle.Message{Delay: time.Hour}))
		require.NoError(t, broker.Queue("dead").Publish(t.Context(), settle.Message{}))
		time.Sleep(time.Minute)
		depth, err := sub.Depth(t.Context())
		require.NoError(t, err)
		assert.Equal(t, settle.Depth{Ready: new(2), Delayed: new(1), InWork: new(0), Dead: new(1), Age: new(time.Minute)}, depth)

		_, err = rt.Handle(struct{ settle.Source }{queue}, nil, settle.Options{}).Depth(t.Context())
		assert.ErrorIs(t, err, errors.ErrUnsupported)
	})
}

// A key is held while its message is queued or in flight, or for the duration in Unique.For.
func TestUniqueKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broker settlemem.Broker
		queue := broker.Queue("queue")
		publish := func(u settle.Unique) error {
			u.Tell = true
			return queue.Publish(t.Context(), settle.Message{Unique: u})
		}
		key := settle.Unique{Key: "k"}
		hour := settle.Unique{Key: "k", For: time.Hour}
		for _, u := range []settle.Unique{key, hour} {
			require.NoError(t, publish(u))
			assert.ErrorIs(t, publish(u), settle.ErrDuplicate)
			u.Tell = false
			require.NoError(t, queue.Publish(t.Context(), settle.Message{Unique: u}), "a duplicate is skipped silently without Tell")
		}
		assert.Equal(t, 2, queue.Len())
		attempts := 0
		run(t, queue, func(context.Context, *settle.Delivery) settle.Outcome {
			if attempts++; attempts == 1 {
				assert.ErrorIs(t, publish(key), settle.ErrDuplicate, "the message is in flight")
				return settle.Retry(errTest)
			}
			return settle.Ack()
		}, settle.Options{})
		require.NoError(t, queue.WaitEmpty(t.Context()))
		require.NoError(t, publish(key))
		assert.ErrorIs(t, publish(hour), settle.ErrDuplicate)
		time.Sleep(time.Hour)
		require.NoError(t, publish(hour))
	})
}

// A JSON handler decodes the value that PublishJSON encoded.
func TestPublishJSON(t *testing.T) {
	type order struct{ Number int }
	queue := new(settlemem.Broker).Queue("orders")
	require.NoError(t, settle.PublishJSON(t.Context(), queue, order{7}, settle.Message{Key: "customer"}))
	got := make(chan order, 1)
	run(t, queue, settle.JSON(func(_ context.Context, o order, d *settle.Delivery) settle.Outcome {
		assert.Equal(t, "customer", d.Key)
		got <- o
		return settle.Ack()
	}), settle.Options{})
	assert.Equal(t, order{7}, <-got)
	assert.True(t, settle.IsPermanent(settle.PublishJSON(t.Context(), queue, got, settle.Message{})))
}
