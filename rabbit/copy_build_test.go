package rabbit

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// fullDelivery returns a delivery with every property and header type set.
func fullDelivery() *delivery {
	d := &delivery{native: amqp.Delivery{
		Headers: amqp.Table{
			"text": "t", "bytes": []byte{0, 1}, "bool": true, "void": nil, "when": time.Unix(1, 0).UTC(),
			"int8": int8(-8), "uint8": uint8(8), "int16": int16(-16), "uint16": uint16(16), "int32": int32(-32), "uint32": uint32(32), "int64": int64(-64),
			"float32": float32(1.5), "float64": 2.5, "decimal": amqp.Decimal{Scale: 2, Value: 314},
			"list": []any{int8(1), "two", amqp.Table{"three": int16(3)}}, "table": amqp.Table{"n": int32(1)},

			"x-death":             []any{amqp.Table{"queue": "orders.retry", "reason": "expired", "count": int64(2)}},
			"x-first-death-queue": "orders.retry", "x-first-death-reason": "expired", "x-first-death-exchange": "",
			"x-last-death-queue": "orders.retry", "x-last-death-reason": "expired", "x-last-death-exchange": "",
			"x-delivery-count": int64(3), "x-acquired-count": int64(4), "CC": []any{"copy"}, "BCC": []any{"blind"},
			"x-delay": int64(-300), returnHeader: int64(77), CountHeader: int32(1),
			"x-deaths": "mine", "cc": "mine", "x-first-name": "mine",
		},
		ContentType: "application/json", ContentEncoding: "gzip", DeliveryMode: amqp.Persistent, Priority: 7,
		CorrelationId: "c1", ReplyTo: "replies", Expiration: "1000", MessageId: "m1", Timestamp: time.Unix(2, 0).UTC(),
		Type: "order", UserId: "somebody", AppId: "shop",
		Exchange: "orders", RoutingKey: "eu.new", DeliveryTag: 9, Redelivered: true, Body: []byte(`{"id":1}`),
	}}
	d.Attempt = 5
	d.counts = counts{header: 1, server: 3}
	return d
}

func printed(o outgoing) string {
	var b strings.Builder
	fmt.Fprintf(&b, "exchange %q key %q mandatory %v\n", o.exchange, o.key, o.mandatory)
	p := o.msg
	for _, field := range []struct {
		name  string
		value any
	}{
		{"content type", p.ContentType},
		{"content encoding", p.ContentEncoding},
		{"delivery mode", p.DeliveryMode},
		{"priority", p.Priority},
		{"correlation id", p.CorrelationId},
		{"reply to", p.ReplyTo},
		{"expiration", p.Expiration},
		{"message id", p.MessageId},
		{"timestamp", p.Timestamp},
		{"type", p.Type},
		{"user id", p.UserId},
		{"app id", p.AppId},
		{"body", string(p.Body)},
	} {
		fmt.Fprintf(&b, "%s: %#v\n", field.name, field.value)
	}
	for _, name := range slices.Sorted(maps.Keys(p.Headers)) {
		if name == dueHeader { // from the clock
			fmt.Fprintf(&b, "header %s: %T\n", name, p.Headers[name])
			continue
		}
		fmt.Fprintf(&b, "header %s: %T %v\n", name, p.Headers[name], p.Headers[name])
	}
	return b.String()
}

// Each kind of copy matches its golden file: it keeps the message, adds the count, and drops the
// headers of earlier deliveries. The original is not modified.
func TestCopies_MatchGoldenFiles(t *testing.T) {
	retry := settle.Verdict{Action: settle.ActionRetry, Cause: errors.New("down")}
	later := settle.Verdict{Action: settle.ActionRetry, Delay: 1500 * time.Millisecond}
	dead := settle.Verdict{Action: settle.ActionDeadLetter, Cause: errors.New("no such customer")}
	for name, c := range map[string]struct {
		verdict settle.Verdict
		delay   Delay
	}{
		"retry":          {retry, nil},
		"wait":           {later, WaitQueue{}},
		"wait-per-delay": {later, WaitQueue{PerDelay: true}},
		"delay-exchange": {later, DelayedExchange{}},
		"dead-letter":    {dead, nil},
	} {
		t.Run(name, func(t *testing.T) {
			p := policy{quorum: new(atomic.Bool), copyMaker: copyMaker{queue: "orders", countHeader: CountHeader}, retriesByCopy: true, limit: -1, deadLetter: "orders.dead", delay: c.delay}
			d := fullDelivery()
			begin := time.Now()
			before := printed(outgoing{msg: amqp.Publishing{Headers: d.native.Headers}})
			made := p.copy(c.verdict, d)
			if at, ok := made.msg.Headers[settle.HeaderDeadAt].(int64); ok {
				assert.WithinRange(t, time.UnixMilli(at), begin.Truncate(time.Millisecond), time.Now())
				made.msg.Headers[settle.HeaderDeadAt] = int64(1)
			}
			got := printed(made)
			assert.Equal(t, before, printed(outgoing{msg: amqp.Publishing{Headers: d.native.Headers}}), "the original was changed")
			golden(t, "copy-"+name, got)
		})
	}
}

// golden compares with a file in testdata; SETTLE_GOLDEN=write writes it.
func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name+".golden")
	if os.Getenv("SETTLE_GOLDEN") == "write" {
		require.NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err, "SETTLE_GOLDEN=write writes it")
	assert.Equal(t, string(want), got)
}

// Copies of copies keep the exchange and routing key of the first delivery.
func TestCopies_KeepOriginalRouting(t *testing.T) {
	p := policy{quorum: new(atomic.Bool), copyMaker: copyMaker{queue: "orders", countHeader: CountHeader}, retriesByCopy: true, delay: DelayedExchange{}}
	later := settle.Verdict{Action: settle.ActionRetry, Delay: time.Second}
	d := fullDelivery()
	assert.Equal(t, "eu.new", p.key(&d.native))
	for range 3 {
		c := p.copy(later, d)
		d = &delivery{native: amqp.Delivery{Headers: c.msg.Headers, Exchange: c.exchange, RoutingKey: c.key}}
		assert.Equal(t, "eu.new", p.key(&d.native))
		assert.Equal(t, "orders", d.native.Headers[originExchangeHeader])
	}
	// A message that is republished to another exchange takes the new routing key.
	d.native.Exchange = "orders"
	d.native.RoutingKey = "us.new"
	assert.Equal(t, "us.new", p.key(&d.native))
	c := p.copy(settle.Verdict{Action: settle.ActionRetry}, d)
	assert.Equal(t, "us.new", c.msg.Headers[originKeyHeader])
}

// A delay is rounded up when it is converted for the server.
func TestMilliseconds_RoundsUp(t *testing.T) {
	for _, c := range []struct {
		d    time.Duration
		want int64
	}{{time.Nanosecond, 2}, {time.Millisecond, 2}, {time.Millisecond + 1, 3}, {time.Second, 1001}, {longestServerDelay, 1<<32 - 2}} {
		assert.Equal(t, c.want, milliseconds(c.d), c.d)
	}
}

// PerDelay rounds delays up to two significant digits. That limits the number of wait queues and
// leaves common delays unchanged.
func TestRoundUp(t *testing.T) {
	for n, want := range map[int64]int64{
		1: 1, 9: 9, 10: 10, 99: 99, 100: 100, 101: 110, 999: 1000, 1000: 1000, 1001: 1100, 5000: 5000, 30_000: 30_000,
		60_000: 60_000, 300_000: 300_000, 3_600_000: 3_600_000, 86_400_000: 87_000_000,
	} {
		assert.Equal(t, want, roundUp(n), n)
	}
	distinct := make(map[int64]bool)
	for n := int64(1000); n < 10_000; n++ {
		r := roundUp(n)
		assert.GreaterOrEqual(t, r, n)
		distinct[r] = true
	}
	assert.LessOrEqual(t, len(distinct), 91)
}
