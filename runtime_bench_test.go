package settle_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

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
