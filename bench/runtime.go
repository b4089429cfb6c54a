package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

var runtimePart = part{name: "runtime", extras: []extra{{"a message in memory", runtimeBenchmarks}}}

const runtimeRounds = 7

// runtimeBenchmarks runs the benchmarks of the root package. They compare the runtime's cost per
// message with that of the two channels that any worker pool needs.
func runtimeBenchmarks(ctx context.Context, w *sheet, _ int) error {
	fmt.Fprintf(w, "The runtime's time per message from receive to settlement, on the in-memory broker, without Timeout and Observer. "+
		"BenchmarkChannels is a baseline of two channels with the workers between them. Rounds: %d.\n\n", runtimeRounds)
	dir, err := os.MkdirTemp("", "bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	program := filepath.Join(dir, "settle.test")
	if text, err := exec.CommandContext(ctx, "go", "test", "-c", "-o", program, "..").CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, text)
	}
	names := []string{"BenchmarkRuntime/workers=1", "BenchmarkChannels/workers=1", "BenchmarkRuntime/workers=8", "BenchmarkChannels/workers=8"}
	rounds := make([][]goResult, len(names))
	for range runtimeRounds {
		for i, name := range names {
			r, err := goBenchmark(ctx, program, name)
			if err != nil {
				return err
			}
			rounds[i] = append(rounds[i], r)
		}
	}
	rows := [][]string{{"benchmark", "ns/message", "ratio to channels", "bytes", "allocations"}}
	ns := func(r goResult) float64 { return r.ns }
	for i, name := range names {
		took, _, _ := of(rounds[i], ns)
		channels, _, _ := of(rounds[i|1], ns)
		last := rounds[i][runtimeRounds-1]
		w.keep(name, "ns a message", each(rounds[i], ns)...)
		w.keep(name, "allocations", last.allocations)
		rows = append(rows, []string{name, spreadText(each(rounds[i], ns), 0), fmt.Sprintf("%.2f", took/channels), fmt.Sprint(last.bytes), fmt.Sprint(last.allocations)})
	}
	table(w, rows)
	return nil
}

// goResult is the cost of one operation, as a Go benchmark reports it.
type goResult struct{ ns, bytes, allocations float64 }

// goBenchmark runs one benchmark of a program that go test has built.
func goBenchmark(ctx context.Context, program, name string) (r goResult, err error) {
	text, err := exec.CommandContext(ctx, program, "-test.run", "^$", "-test.bench", "^"+name+"$", "-test.benchmem").CombinedOutput()
	if err == nil {
		_, line, _ := strings.Cut(string(text), name)
		_, line, _ = strings.Cut(line, "\t") // skip the number of processors
		_, err = fmt.Sscanf(strings.Join(strings.Fields(line), " "), "%d %f ns/op %f B/op %f allocs/op", new(int), &r.ns, &r.bytes, &r.allocations)
	}
	if err != nil {
		return r, fmt.Errorf("%s: %w: %s", name, err, text)
	}
	return r, nil
}
