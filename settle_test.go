package settle_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settlemem"
)

// These tests and benchmarks use only the public API, with the in-memory broker.

// The heap does not grow with the number of messages that a runtime has handled.
func TestMemoryIsFlat(t *testing.T) {
	total := 40_000
	if services.All() {
		total = 1_000_000
	}
	var broker settlemem.Broker
	queue := broker.Queue("queue")
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt == 1 && d.Body[0]%8 == 0 {
			return settle.Retry(nil)
		}
		return settle.Ack()
	}, settle.Options{Workers: 8, MaxAttempts: 3, DeadLetter: "dead", Lane: func(d *settle.Delivery) string { return d.Key }})
	ctx, cancel := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- rt.Run(ctx) }()

	through := func(n int) {
		for i := range n {
			m := settle.Message{Body: []byte{byte(i)}, Key: string(rune('a' + i%1000))}
			require.NoError(t, queue.Publish(ctx, m))
			if i%1000 == 999 {
				require.NoError(t, queue.WaitEmpty(ctx))
			}
		}
		require.NoError(t, queue.WaitEmpty(ctx))
	}
	heap := func() uint64 {
		runtime.GC()
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	through(10_000)
	before := heap()
	through(total)
	after := heap()
	t.Logf("%d messages: the heap went from %d to %d KB", total, before>>10, after>>10)
	assert.Less(t, after, before+2<<20)
	cancel()
	require.NoError(t, <-result)
}

func TestPanic_WaitsForTheDefaultBackoff(t *testing.T) {
	options := settle.Options{MaxAttempts: 20, DeadLetter: "dead"}
	single := func(fault func()) func(*settle.Runtime, settle.Source) {
		return func(rt *settle.Runtime, q settle.Source) {
			rt.Handle(q, func(context.Context, *settle.Delivery) (o settle.Outcome) { fault(); return o }, options)
		}
	}
	batch := func(fault func()) func(*settle.Runtime, settle.Source) {
		return func(rt *settle.Runtime, q settle.Source) {
			rt.HandleBatch(q, func(context.Context, []*settle.Delivery) []settle.Outcome { fault(); return nil }, options)
		}
	}
	bug := func() { panic("bug") }
	for name, register := range map[string]func(*settle.Runtime, settle.Source){
		"panic": single(bug), "Goexit": single(runtime.Goexit), "zero outcome": single(func() {}),
		"batch panic": batch(bug), "batch without outcomes": batch(func() {}),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				broker := &settlemem.Broker{Delay: settle.DelayBySource}
				began := time.Now()
				q := broker.Queue("jobs")
				rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
				require.NoError(t, q.Publish(t.Context(), settle.Message{}))
				register(rt, q)
				ctx, cancel := context.WithCancel(t.Context())
				done := make(chan error)
				go func() { done <- rt.Run(ctx) }()
				require.NoError(t, q.WaitEmpty(ctx))
				cancel()
				require.NoError(t, <-done)
				assert.Len(t, broker.Queue("dead").Messages(), 1)
				assert.Greater(t, time.Since(began), time.Minute, "ten of the delays are random up to 5 min")
			})
		})
	}
}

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

// BenchmarkRuntime measures one message from receive to settle on the in-memory broker, without a
// Timeout or an observer. BenchmarkChannels is its baseline.
func BenchmarkRuntime(b *testing.B) {
	for _, workers := range []int{1, 8} {
		b.Run(fmt.Sprintf("workers=%d", workers), func(b *testing.B) {
			const wave = 10_000 // publishing all of b.N up front would mostly measure memory access
			var broker settlemem.Broker
			queue := broker.Queue("bench")
			ctx, cancel := context.WithCancel(context.Background())
			rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
			var left atomic.Int64
			done := make(chan struct{})
			sub := rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome {
				if left.Add(-1) == 0 {
					done <- struct{}{}
				}
				return settle.Ack()
			}, settle.Options{Workers: workers})
			stopped := make(chan error, 1)
			messages := make([]settle.Message, wave)
			for i := range messages {
				messages[i].Body = []byte("x")
			}
			if err := sub.Pause(ctx); err != nil {
				b.Fatal(err)
			}
			go func() { stopped <- rt.Run(ctx) }()
			b.ReportAllocs()
			b.ResetTimer()
			for n := b.N; n > 0; n -= wave {
				b.StopTimer()
				some := messages[:min(n, wave)]
				if err := queue.Publish(ctx, some...); err != nil {
					b.Fatal(err)
				}
				left.Store(int64(len(some)))
				b.StartTimer()
				sub.Resume()
				<-done
				if err := queue.WaitEmpty(ctx); err != nil {
					b.Fatal(err)
				}
				b.StopTimer()
				if err := sub.Pause(ctx); err != nil {
					b.Fatal(err)
				}
				b.StartTimer()
			}
			b.StopTimer()
			cancel()
			if err := <-stopped; err != nil {
				b.Fatal(err)
			}
		})
	}
}

// BenchmarkChannels measures the minimum cost of a design with one channel before the workers and
// one after them.
func BenchmarkChannels(b *testing.B) {
	for _, workers := range []int{1, 8} {
		b.Run(fmt.Sprintf("workers=%d", workers), func(b *testing.B) {
			in := make(chan *settle.Delivery, 32)
			out := make(chan *settle.Delivery, 256)
			var working sync.WaitGroup
			for range workers {
				working.Go(func() {
					for d := range in {
						out <- d
					}
				})
			}
			b.ReportAllocs()
			b.ResetTimer()
			go func() {
				for range b.N {
					in <- &settle.Delivery{}
				}
				close(in)
				working.Wait()
				close(out)
			}()
			for range out {
			}
		})
	}
}
