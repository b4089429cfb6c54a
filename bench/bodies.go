package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"
)

// This file measures what large bodies cost in time and in memory. bodies_places.go has the places.

var bodiesPart = part{name: "bodies", extras: []extra{{"large bodies", largeBodies}}}

const (
	bodyWorkers = 4
	bodyRounds  = 5
	bodyBytes   = 256 << 20 // of one run
	bodyBar     = 3         // memory over workers × body
	bodyLooks   = 3         // at memory, in one run
	// bodyDwell is how long handlers keep their bodies before a look, so that all has come that is fetched ahead.
	bodyDwell = 500 * time.Millisecond
)

var bodySizes = []int{64 << 10, 1 << 20, 16 << 20}

// taking prepares a new queue of n copies of a body, and the run in which bodyWorkers empty it. They call handle for each.
type taking func(ctx context.Context, n int, body []byte, handle func([]byte)) (run, error)

// warehouse is a place that has large bodies.
type warehouse struct {
	name     string
	raw, our taking
}

func largeBodies(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "Take random bytes, do nothing with them, acknowledge them: %d workers, and a Prefetch of as many (on Pulsar both have a receiver queue of 1); %d MiB a run, %d rounds, raw and settle alternating, medians (lowest to highest). "+
		"Peak heap is the most of these runs, with what the collector has not freed yet (GOGC 100, and 4 MB at least). "+
		"In use is from a run of its own in which all handlers keep their bodies for %v: the most that a collection leaves then, over what it leaves with bodies of one byte. The bar for that is %d times workers × body.\n\n",
		bodyWorkers, bodyBytes>>20, bodyRounds, bodyDwell, bodyBar)
	rows := [][]string{{"place", "body", "", "MiB/s", "to raw", "peak heap", "in use", "over workers × body", ""}}
	for _, h := range warehouses {
		for _, size := range bodySizes {
			more, err := h.compare(ctx, w, size, max(bodyBytes/scale/size, bodyWorkers))
			var none noServiceError
			if errors.As(err, &none) {
				rows = append(rows, []string{h.name, none.what, "", "", "", "", "", "", ""})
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

func (h warehouse) compare(ctx context.Context, w *sheet, size, n int) (rows [][]string, err error) {
	body := make([]byte, size)
	rand.Read(body) // a database would compress zeros
	takings := [...]taking{h.raw, h.our}
	var samples [len(takings)][]sample
	for range bodyRounds {
		for i, take := range takings {
			s, err := contestant{prepare: func(ctx context.Context, n int) (run, error) { return take(ctx, n, body, func([]byte) {}) }}.measure(ctx, n)
			if err != nil {
				return nil, err
			}
			samples[i] = append(samples[i], s)
		}
	}
	speed := func(s sample) float64 { return s.perSecond * float64(size) / (1 << 20) }
	base, _, _ := of(samples[0], speed)
	for i, name := range []string{"raw", "settle"} {
		empty, err := takings[i].inUse(ctx, body[:1])
		if err != nil {
			return nil, err
		}
		full, err := takings[i].inUse(ctx, body)
		if err != nil {
			return nil, err
		}
		runtime.KeepAlive(body) // it is in both
		median, _, _ := of(samples[i], speed)
		peak, _, _ := of(samples[i], func(s sample) float64 { return float64(s.peak) })
		over, bar := float64(full-empty)/float64(bodyWorkers*size), ""
		if name == "settle" {
			bar = verdict(over <= bodyBar)
		}
		row := fmt.Sprintf("%s, %d KiB, %s", h.name, size>>10, name)
		w.keep(row, "MiB/s", each(samples[i], speed)...)
		w.keep(row, "in use over workers × body", over)
		rows = append(rows, []string{
			h.name, fmt.Sprintf("%d KiB", size>>10), name, spreadText(each(samples[i], speed), 0), fmt.Sprintf("%.2f", median/base),
			fmt.Sprintf("%.0f MiB", (peak-float64(size))/(1<<20)), fmt.Sprintf("%.1f MiB", float64(full-empty)/(1<<20)), fmt.Sprintf("%.1f", over), bar,
		})
	}
	return rows, nil
}

// inUse is the most that a collection leaves while each worker has a body in hand, and more wait in the queue.
func (take taking) inUse(ctx context.Context, body []byte) (most int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	var (
		mu     sync.Mutex // guards what follows, and most
		begun  int
		looked = make(chan struct{})
	)
	r, err := take(ctx, (bodyLooks+bodyBar+1)*bodyWorkers, body, func(got []byte) {
		defer runtime.KeepAlive(got)
		mu.Lock()
		begun++
		over, last, until := begun > bodyLooks*bodyWorkers, begun%bodyWorkers == 0, looked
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
