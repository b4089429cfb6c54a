package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"
)

// This file measures the time and memory that large bodies cost. bodies_backends.go has the backends.

var bodiesPart = part{name: "bodies", extras: []extra{{"large bodies", largeBodies}}}

const (
	bodyWorkers = 4
	bodyRounds  = 5
	bodyBytes   = 256 << 20 // total body size of one run
	bodyLimit   = 3         // the memory limit, as a multiple of workers × body
	bodySamples = 3         // memory samples per run
	// bodyDwell is how long handlers hold their bodies before a memory sample, so that prefetching
	// has finished.
	bodyDwell = 500 * time.Millisecond
)

var bodySizes = []int{64 << 10, 1 << 20, 16 << 20}

// bodyConsumer prepares a new queue with n copies of body, and a run in which bodyWorkers consume it.
// The workers call handle for each message.
type bodyConsumer func(ctx context.Context, n int, body []byte, handle func([]byte)) (run, error)

// bodyBackend is a backend on which large bodies are measured.
type bodyBackend struct {
	name     string
	raw, our bodyConsumer
}

func largeBodies(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "%d workers consume %d MiB of random bodies, with a Prefetch of %[1]d and, on Pulsar, a receiver queue of 1. Rounds: %[3]d.\n\n"+
		"Memory is given as a multiple of workers × body size. The peak is the largest heap growth in any round, including uncollected garbage (GOGC=100, at least 4 MB). "+
		"The limit is a GOMEMLIMIT of %[4]d such multiples above the initial memory. The live heap is measured after a collection, while all handlers hold their bodies for %[5]v.\n\n",
		bodyWorkers, bodyBytes>>20, bodyRounds, bodyLimit, bodyDwell)
	rows := [][]string{{"backend", "body", "consumer", "MiB/s", "ratio to raw", "peak heap", "live heap"}}
	for _, h := range bodyBackends {
		for _, size := range bodySizes {
			more, err := h.compare(ctx, w, size, max(bodyBytes/scale/size, bodyWorkers))
			var none noServiceError
			if errors.As(err, &none) {
				rows = append(rows, []string{h.name, none.what, "", "", "", "", ""})
				break
			}
			if err != nil {
				return fmt.Errorf("%s, %d KiB: %w", h.name, size>>10, err)
			}
			rows = append(rows, more...)
		}
	}
	table(w, rows)
	return nil
}

func (h bodyBackend) compare(ctx context.Context, w *sheet, size, n int) (rows [][]string, err error) {
	body := make([]byte, size)
	rand.Read(body) // a database would compress zeros
	field := []struct {
		name    string
		take    bodyConsumer
		limited bool
		samples []sample
	}{
		{name: "raw", take: h.raw},
		{name: "settle", take: h.our},
		{name: "settle, with a limit", take: h.our, limited: true},
	}
	for range bodyRounds {
		for i, one := range field {
			s, err := one.take.measure(ctx, n, body, one.limited)
			if err != nil {
				return nil, err
			}
			field[i].samples = append(one.samples, s)
		}
	}
	speed := func(s sample) float64 { return s.perSecond * float64(size) / (1 << 20) }
	peak := func(s sample) float64 { return float64(s.peak) / float64(bodyWorkers*size) }
	base, _, _ := of(field[0].samples, speed)
	for _, one := range field {
		row := fmt.Sprintf("%s, %d KiB, %s", h.name, size>>10, one.name)
		w.keep(row, "MiB/s", each(one.samples, speed)...)
		w.keep(row, "peak over workers × body", each(one.samples, peak)...)
		used := ""
		if !one.limited { // a memory limit does not change the live heap
			empty, err := one.take.inUse(ctx, body[:1])
			if err != nil {
				return nil, err
			}
			full, err := one.take.inUse(ctx, body)
			if err != nil {
				return nil, err
			}
			runtime.KeepAlive(body) // keep it in both heap measurements
			over := float64(full-empty) / float64(bodyWorkers*size)
			w.keep(row, "in use over workers × body", over)
			used = fmt.Sprintf("%.1f", over)
		}
		median, _, _ := of(one.samples, speed)
		_, _, most := of(one.samples, peak)
		rows = append(rows, []string{h.name, fmt.Sprintf("%d KiB", size>>10), one.name, spreadText(each(one.samples, speed), 0), fmt.Sprintf("%.2f", median/base), fmt.Sprintf("%.1f", most), used})
	}
	return rows, nil
}

// measure performs one run with n bodies. Its peak is the largest growth of the heap. The handlers
// sample the heap, because it may be collected many times between two ticks of a timer.
func (take bodyConsumer) measure(ctx context.Context, n int, body []byte, limited bool) (sample, error) {
	const heap = "/memory/classes/heap/objects:bytes"
	var (
		mu           sync.Mutex // guards most
		before, most uint64
	)
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1)) // -1 only reads the limit
	s, err := contestant{prepare: func(ctx context.Context, n int) (run, error) {
		r, err := take(ctx, n, body, func([]byte) {
			mu.Lock()
			defer mu.Unlock()
			most = max(most, runtimeBytes(heap))
		})
		if err != nil {
			return r, err
		}
		runtime.GC() // the publisher's pools are empty after two collections
		debug.FreeOSMemory()
		before = runtimeBytes(heap)
		if limited {
			debug.SetMemoryLimit(int64(runtimeBytes("/memory/classes/total:bytes")-runtimeBytes("/memory/classes/heap/released:bytes")) + int64(bodyLimit*bodyWorkers*len(body)))
		}
		return r, nil
	}}.measure(ctx, n)
	s.peak = max(most, before) - before
	return s, err
}

// runtimeBytes returns a Go runtime metric that is measured in bytes.
func runtimeBytes(name string) uint64 {
	one := []metrics.Sample{{Name: name}}
	metrics.Read(one)
	return one[0].Value.Uint64()
}

// inUse returns the largest live heap while every worker holds a body and more wait in the queue.
func (take bodyConsumer) inUse(ctx context.Context, body []byte) (most int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	var (
		mu     sync.Mutex // guards most and the variables below
		begun  int
		looked = make(chan struct{})
	)
	r, err := take(ctx, (bodySamples+bodyLimit+1)*bodyWorkers, body, func(got []byte) {
		defer runtime.KeepAlive(got)
		mu.Lock()
		begun++
		over := begun > bodySamples*bodyWorkers
		last := begun%bodyWorkers == 0
		until := looked
		if last && !over {
			wait(ctx, bodyDwell)
			most = max(most, inUse())
			close(looked)
			looked = make(chan struct{})
		}
		mu.Unlock()
		if !over {
			select {
			case <-until:
			case <-ctx.Done():
			}
		}
	})
	if r.end != nil {
		defer r.end()
	}
	if err == nil {
		err = r.do(ctx)
	}
	return most, err
}
