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

// BenchmarkCalls measures this package's cost per delivery. It reports CPU time, which varies
// little on a busy machine.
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
			began := cpuTime()
			for b.Loop() {
				ctx := o.Received(context.Background(), d)
				handle(ctx, d)
				o.Settled(ctx, s)
			}
			b.ReportMetric(float64(cpuTime()-began)/float64(b.N), "cpu-ns/op")
		})
	}
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
