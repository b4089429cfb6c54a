package settle

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type runValueKey struct{}

// valueSpy is a source and its consumer. It records the value that each method last got.
type valueSpy struct {
	Source
	Consumer
	seen sync.Map
}

func (s *valueSpy) note(ctx context.Context, method string) context.Context {
	s.seen.Store(method, ctx.Value(runValueKey{}))
	return ctx
}

func (s *valueSpy) value(method string) any {
	value, _ := s.seen.Load(method)
	return value
}

func (s *valueSpy) Open(ctx context.Context, r Registration) (_ Consumer, err error) {
	s.Consumer, err = s.Source.Open(s.note(ctx, "Open"), r)
	return s, err
}

func (s *valueSpy) Receive(ctx context.Context, buf []*Delivery) (int, error) {
	return s.Consumer.Receive(s.note(ctx, "Receive"), buf)
}

func (s *valueSpy) Settle(ctx context.Context, batch []Settlement) {
	s.Consumer.Settle(s.note(ctx, "Settle"), batch)
}

func (s *valueSpy) Stop(ctx context.Context) error { return s.Consumer.Stop(s.note(ctx, "Stop")) }

func (s *valueSpy) Close(ctx context.Context) error { return s.Consumer.Close(s.note(ctx, "Close")) }

func (s *valueSpy) Depth(ctx context.Context, _ string) (Depth, error) {
	s.note(ctx, "Depth")
	return Depth{}, nil
}

func TestRunValues_ReachEveryCallAndOutliveTheCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.WithValue(t.Context(), runValueKey{}, "acme"))
		defer cancel()
		rt := &Runtime{Logger: discard, StartEmpty: true}
		result := make(chan error, 1)
		go func() { result <- rt.Run(ctx) }()
		synctest.Wait()
		f := newFake("queue", Traits{})
		spy := &valueSpy{Source: f}
		sub := rt.Handle(spy, func(handling context.Context, _ *Delivery) Outcome {
			cancel()
			synctest.Wait()
			assert.NoError(t, spy.note(handling, "handler").Err())
			return Ack()
		}, Options{})
		require.NoError(t, sub.WaitOpen(ctx))
		_, err := sub.Depth(t.Context())
		require.NoError(t, err)
		f.session(1).incoming <- deliveries("a")
		require.NoError(t, <-result)
		for _, method := range []string{"Open", "Depth", "Receive", "handler", "Stop", "Settle", "Close"} {
			assert.Equal(t, "acme", spy.value(method), method)
		}

		_, err = sub.Depth(context.WithValue(t.Context(), runValueKey{}, "own"))
		require.NoError(t, err)
		assert.Equal(t, "own", spy.value("Depth"), "the caller's value comes first")
	})
}

type startupSpan struct{}

func (startupSpan) IsRecording() bool { return true }
func (startupSpan) SetName(string)    {}

type outerCallKey struct{}

func (outerCallKey) BelongsToCall() {}

func TestRunValues_ExcludeTheCallersSpanAndJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		ctx = context.WithValue(ctx, runValueKey{}, startupSpan{})
		ctx = context.WithValue(ctx, outerCallKey{}, "job")
		rt := &Runtime{Logger: discard}
		f := newFake("queue", Traits{})
		rt.Handle(f, func(handling context.Context, _ *Delivery) Outcome {
			defer cancel()
			assert.Nil(t, handling.Value(runValueKey{}))
			assert.Nil(t, handling.Value(outerCallKey{}))
			return Ack()
		}, Options{})
		go func() {
			synctest.Wait()
			f.session(1).incoming <- deliveries("a")
		}()
		require.NoError(t, rt.Run(ctx))
	})
}
