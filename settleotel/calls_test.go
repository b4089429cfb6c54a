//go:build unix

package settleotel

import (
	"context"
	"syscall"
	"testing"
	"time"

	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/settlemq/settle"
)

// BenchmarkCalls measures what a delivery pays in this package alone, in time of the processor, which a busy machine changes little.
func BenchmarkCalls(b *testing.B) {
	provider := sdkmetric.NewMeterProvider(sdkmetric.WithReader(sdkmetric.NewManualReader()))
	for _, c := range []struct {
		name string
		Config
	}{{name: "no-sdk"}, {"metrics", Config{MeterProvider: provider}}} {
		b.Run(c.name, func(b *testing.B) {
			t, err := New(c.Config)
			if err != nil {
				b.Fatal(err)
			}
			o := observer{Telemetry: t}
			handle := t.handler(func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
			d := &settle.Delivery{Attempt: 1, Published: time.Now(), Headers: settle.Headers{"a": "b"}}
			s := settle.Settled{Delivery: d, Verdict: settle.Verdict{Action: settle.ActionAck}, Duration: time.Millisecond}
			b.ReportAllocs()
			began := processor()
			for b.Loop() {
				ctx := o.Received(context.Background(), d)
				handle(ctx, d)
				o.Settled(ctx, s)
			}
			b.ReportMetric(float64(processor()-began)/float64(b.N), "cpu-ns/op")
		})
	}
}

// processor is the time that the processor has worked for this process.
func processor() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
