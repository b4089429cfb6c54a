package settle_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

// stranding is a source whose stopped session reports every message of its queue as stranded.
type stranding struct {
	settle.Source
	settle.Consumer
}

func (s stranding) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	c, err := s.Source.Open(ctx, r)
	return stranding{Consumer: c}, err
}

func (stranding) Stop(context.Context) error { return nil }

func (s stranding) Traits() settle.Traits {
	return settle.Traits{Stranded: func(ctx context.Context) []*settle.Delivery {
		ctx, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		buf := make([]*settle.Delivery, 1)
		n, _ := s.Receive(ctx, buf)
		return buf[:n]
	}}
}

func TestStranded_HandledBeforeClose(t *testing.T) {
	for name, c := range map[string]struct {
		messages, handled int
		options           settle.Options
		pause             bool
	}{
		"stop":                      {messages: 3, handled: 3},
		"pause":                     {messages: 3, handled: 3, pause: true},
		"half of the drain timeout": {messages: 20, handled: 6},
		"rate limit":                {messages: 20, handled: 2, options: settle.Options{Rate: settle.Rate{PerSecond: 0.25}}},
		"open breaker":              {messages: 3, handled: 1, options: settle.Options{Breaker: settle.Breaker{After: 1}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				queue := new(settlemem.Broker).Queue("orders")
				require.NoError(t, queue.Publish(t.Context(), make([]settle.Message, c.messages)...))
				var handled atomic.Int32
				rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), DrainTimeout: 11 * time.Second}
				rt.Handle(stranding{Source: queue}, func(context.Context, *settle.Delivery) settle.Outcome {
					handled.Add(1)
					<-time.After(time.Second)
					if c.options.Breaker.After > 0 {
						return settle.Retry(errors.New("unavailable"))
					}
					return settle.Ack()
				}, c.options)
				go func() { assert.NoError(t, rt.Run(t.Context())) }()
				synctest.Wait()
				if c.pause {
					require.NoError(t, rt.Subscriptions()[0].Pause(t.Context()))
					assert.EqualValues(t, c.handled, handled.Load())
				}
				require.NoError(t, rt.Shutdown(t.Context()))
				assert.EqualValues(t, c.handled, handled.Load())
				if c.options.Breaker.After == 0 {
					assert.Equal(t, c.messages-c.handled, queue.Len())
				}
			})
		})
	}
}

func TestStranded_NotHandledWhenStartedPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue := new(settlemem.Broker).Queue("orders")
		require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		rt.Handle(stranding{Source: queue}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
		require.NoError(t, rt.Subscriptions()[0].Pause(t.Context()))
		go func() { assert.NoError(t, rt.Run(t.Context())) }()
		synctest.Wait()
		require.NoError(t, rt.Shutdown(t.Context()))
		assert.Equal(t, 1, queue.Len())
	})
}
