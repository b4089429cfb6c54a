package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"runtime/metrics"
	"time"
)

var publishMemoryPart = part{name: "publish-memory", extras: []extra{{"one large call", publishMemory}}}

func publishMemory(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprint(w, "The memory of one `Publish` call, in bytes per message of 200 bytes with a type. The peak is the growth of the heap during the call, "+
		"including garbage that is not yet collected. The caller's messages are not counted.\n\n")
	rows := [][]string{{"database", "messages", "peak heap", "allocated"}}
	for _, d := range []database{postgresDatabase, mysqlDatabase, sqliteDatabase} {
		for _, n := range []int{10_000, 100_000, 1_000_000} {
			n = max(1, n/scale)
			peak, allocated, err := d.publishMemory(ctx, n)
			if missing, ok := errors.AsType[noServiceError](err); ok {
				rows = append(rows, []string{d.title, missing.what, "", ""})
				break
			}
			if err != nil {
				return fmt.Errorf("%s, %d messages: %w", d.title, n, err)
			}
			row := fmt.Sprintf("%s, %d", d.title, n)
			w.keep(row, "peak heap per message, bytes", peak)
			w.keep(row, "allocated per message, bytes", allocated)
			rows = append(rows, []string{d.title, thousands(float64(n)), thousands(peak), thousands(allocated)})
		}
	}
	table(w, rows)
	return nil
}

// publishMemory publishes n messages in one call and returns its memory per message.
func (d database) publishMemory(ctx context.Context, n int) (peak, allocated float64, err error) {
	const heap, total = "/memory/classes/heap/objects:bytes", "/gc/heap/allocs:bytes"
	t, err := d.create(ctx, standardTable(), 0)
	if err != nil {
		return 0, 0, err
	}
	defer t.end()
	messages := typedMessages(n)
	if err := t.queue.Publish(ctx, messages[0]); err != nil { // connects and reads the table's layout
		return 0, 0, err
	}
	runtime.GC()
	heapBefore := runtimeBytes(heap)
	totalBefore := runtimeBytes(total)
	published := make(chan error, 1)
	go func() { published <- t.queue.Publish(ctx, messages...) }()
	most := heapBefore
	for running := true; running; most = max(most, runtimeBytes(heap)) {
		select {
		case err = <-published:
			running = false
		case <-time.After(time.Millisecond):
		}
	}
	peak = float64(most-heapBefore) / float64(n)
	allocated = float64(runtimeBytes(total)-totalBefore) / float64(n)
	runtime.KeepAlive(messages)
	if err == nil {
		err = sqlCount(t.sql, "bench_jobs").is(n + 1)(ctx)
	}
	return peak, allocated, err
}

// runtimeBytes returns a Go runtime metric that is measured in bytes.
func runtimeBytes(name string) uint64 {
	one := []metrics.Sample{{Name: name}}
	metrics.Read(one)
	return one[0].Value.Uint64()
}
