package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// This file times each feature at its usual size and at ten times that, alongside plain SQL or the raw
// client. The other features_*.go files have the rows.

const (
	featureRounds = 3                      // at most
	featureBudget = 400 * time.Millisecond // no further round starts after this
	featureLimit  = time.Minute            // of one round, with its set-up
	worstShown    = 10

	featuresMethod = "Each time is the best of up to 3 rounds, in milliseconds. A ratio divides it by the time of plain SQL or the raw client,\n" +
		"which does the least that has the same effect. Growth divides the time for ten times the size by that for the usual size.\n" +
		"For a command, that time includes `settle help`, which stands for the start of a process.\n" +
		"Consumers have 8 workers, and are timed from their first message. CPU is that of this process at the larger size.\n" +
		"Other parts time a start (`start`), a distant database (`network`), telemetry (`telemetry`), many waiting retries\n" +
		"(`waiting-retries`) and 100,000 stored schedules (`stored-schedules`)."
)

// The interfaces through which a feature is used.
const (
	viaGo      = "Go"
	viaCommand = "command"
	viaUI      = "UI"
)

// feature is one row of the benchmark.
type feature struct {
	name string
	via  string // the default is viaGo
	size int    // the usual size
	// shares names a set-up whose data the row only reads. Consecutive rows with the same name and size
	// use the set-up of the first.
	shares string
	setUp  task // optional; not timed
	settle task
	plain  task // optional
	check  task // optional; follows settle and plain, and is not timed
}

// task is work of size n.
type task func(ctx context.Context, b *featureBench, n int) error

// inOrder returns a task that runs several.
func inOrder(tasks ...task) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		for _, t := range tasks {
			if t == nil {
				continue
			}
			if err := t(ctx, b, n); err != nil {
				return err
			}
		}
		return nil
	}
}

// featureArea is a group of rows.
type featureArea struct {
	name string
	rows []feature
}

// featureBackend is a server, and the features that concern it.
type featureBackend struct {
	name  string
	about func(context.Context) (string, error) // nil without a server
	open  task                                  // provides empty tables or queues; nil without a server
	end   func()                                // optional
	areas []featureArea
}

func featureBackends() []featureBackend {
	onTables := []featureArea{
		{"enqueue", enqueueFeatures},
		{"bulk", bulkFeatures},
		{"consume", consumeFeatures},
		{"record", recordFeatures},
		{"services", serviceFeatures},
		{"tools", toolFeatures},
		{"workflows", workflowFeatures},
	}
	return append([]featureBackend{
		{name: "memory", areas: []featureArea{{"bulk", memoryFeatures}}},
		tableBackend(postgresDatabase, onTables),
		tableBackend(mysqlDatabase, onTables),
	}, brokerBackends()...)
}

var featuresPart = part{name: "features", set: "features", matchesRows: true, extras: []extra{{"every feature at two sizes", measureFeatures}}}

// featureResult has the times of a row at its two sizes.
type featureResult struct {
	feature
	backend, area      string
	ours, theirs, cpus [2]time.Duration
	err                error
}

// label is the text that -match selects from.
func (r *featureResult) label() string { return r.backend + "/" + r.area + "/" + r.via + "/" + r.name }

// ratio returns 0 if there is no time to compare with.
func (r *featureResult) ratio(size int) float64 { return quotient(r.ours[size], r.theirs[size]) }
func (r *featureResult) worstRatio() float64    { return max(r.ratio(0), r.ratio(1)) }
func (r *featureResult) growth() float64        { return quotient(r.ours[1], r.ours[0]) }

func quotient(a, b time.Duration) float64 {
	if b == 0 {
		return 0
	}
	return float64(a) / float64(b)
}

// featureRun measures the rows of one backend after another.
type featureRun struct {
	command string // the path of the settle command, once it is built
	backend featureBackend
	shared  *featureBench // for the next row that has the same sharedKey
	key     sharedKey
}

type sharedKey struct {
	name string
	size int
}

func measureFeatures(ctx context.Context, w *sheet, scale int) error {
	match, err := regexp.Compile(w.match)
	if err != nil {
		return fmt.Errorf("-match: %w", err)
	}
	dir, err := os.MkdirTemp("", "settle-features")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	fmt.Fprintf(w, "%s\n\n", featuresMethod)
	run := featureRun{command: os.Getenv("SETTLE_BENCH_COMMAND")}
	var all []*featureResult
	for _, run.backend = range featureBackends() {
		rows := run.backend.selected(match, scale)
		if len(rows) == 0 {
			continue
		}
		about, err := "No server", error(nil)
		if run.backend.about != nil {
			about, err = run.backend.about(ctx)
		}
		if err == nil && run.command == "" && slices.ContainsFunc(rows, func(r *featureResult) bool { return r.via == viaCommand }) {
			tools := largeService{command: filepath.Join(dir, "settle")}
			if err = tools.buildCommand(ctx); err == nil {
				run.command = tools.command
			}
		}
		if err != nil {
			fmt.Fprintf(w, "#### %s\n\nNot measured: %v.\n\n", run.backend.name, err)
			continue
		}
		began := time.Now()
		if run.measure(ctx, rows); ctx.Err() != nil {
			return ctx.Err()
		}
		fmt.Fprintf(w, "#### %s\n\n%s. The rows took %v.\n\n", run.backend.name, about, time.Since(began).Round(time.Second))
		reportFeatures(w, rows)
		all = append(all, rows...)
	}
	reportWorstFeatures(w, all)
	return nil
}

func (be featureBackend) selected(match *regexp.Regexp, scale int) (rows []*featureResult) {
	for _, area := range be.areas {
		for _, f := range area.rows {
			f.via, f.size = cmp.Or(f.via, viaGo), max(1, f.size/scale)
			if f.via == viaCommand && f.plain != nil {
				f.plain = withProcess(f.plain)
			}
			if r := (&featureResult{feature: f, backend: be.name, area: area.name}); match.MatchString(r.label()) {
				rows = append(rows, r)
			}
		}
	}
	return rows
}

// withProcess adds the start of a process to a task, and times all of it.
func withProcess(t task) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		startClock(ctx)()
		return cmp.Or(exec.CommandContext(ctx, b.command, "help").Run(), t(ctx, b, n))
	}
}

// measure fills in the rows. A row that fails keeps its error, and the others continue.
func (run *featureRun) measure(ctx context.Context, rows []*featureResult) {
	for i, times := range []int{1, 10} {
		for _, r := range rows {
			if r.err != nil || ctx.Err() != nil {
				continue
			}
			n := times * r.size
			r.ours[i], r.cpus[i], r.err = run.best(ctx, r.feature, r.settle, n)
			if r.err == nil && r.plain != nil {
				if r.theirs[i], _, r.err = run.best(ctx, r.feature, r.plain, n); r.err != nil {
					r.err = fmt.Errorf("without settle: %w", r.err)
				}
			}
			if r.err != nil {
				r.err = fmt.Errorf("at size %d: %w", n, r.err)
				log.Printf("%s failed %v", r.label(), r.err)
			} else {
				log.Printf("%s, size %d: %v, and %v without settle", r.label(), n, r.ours[i].Round(time.Microsecond), r.theirs[i].Round(time.Microsecond))
			}
		}
	}
	run.release()
	if run.backend.end != nil {
		run.backend.end()
	}
}

// best returns the time and the CPU time of the fastest round.
func (run *featureRun) best(ctx context.Context, f feature, work task, n int) (best, bestCPU time.Duration, err error) {
	for round, began := 0, time.Now(); round < featureRounds && time.Since(began) < featureBudget; round++ {
		took, cpu, err := run.round(ctx, f, work, n)
		if err != nil {
			return 0, 0, err
		}
		if round == 0 || took < best {
			best, bestCPU = took, cpu
		}
	}
	return best, bestCPU, nil
}

func (run *featureRun) round(ctx context.Context, f feature, work task, n int) (took, cpu time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, featureLimit)
	defer cancel()
	var prepare task
	if key := (sharedKey{f.shares, n}); run.shared == nil || key != run.key {
		run.release()
		run.shared, run.key = &featureBench{largeService: largeService{command: run.command}}, key
		prepare = inOrder(run.backend.open, f.setUp)
	}
	var times [2]time.Duration // not the results, which a task that was left behind must not write
	err = guarded(ctx, run.shared, n, inOrder(prepare, func(ctx context.Context, b *featureBench, n int) error {
		var first atomic.Pointer[time.Time] // see startClock
		began, cpu := time.Now(), cpuTime()
		err := work(context.WithValue(ctx, clockKey{}, &first), b, n)
		times = [2]time.Duration{time.Since(*cmp.Or(first.Load(), &began)), cpuTime() - cpu}
		return err
	}, f.check))
	if err != nil && run.shared.outdated != nil {
		*run.shared.outdated = true
	}
	if errors.Is(err, errLeftBehind) {
		run.shared = nil
		return 0, 0, err
	}
	if err != nil || f.shares == "" {
		run.release()
	}
	return times[0], times[1], err
}

func (run *featureRun) release() {
	if run.shared != nil {
		for _, cleanUp := range slices.Backward(run.shared.cleanUps) {
			cleanUp()
		}
	}
	run.shared = nil
}

var (
	errFeatureLimit = fmt.Errorf("exceeded the time limit of %v", featureLimit)
	errLeftBehind   = fmt.Errorf("%w, and did not stop", errFeatureLimit)
)

// guarded runs a task, and returns an error if it panics or outlasts ctx.
func guarded(ctx context.Context, b *featureBench, n int, work task) error {
	done := make(chan error, 1)
	go func() {
		defer func() {
			if p := recover(); p != nil {
				done <- fmt.Errorf("panic: %v", p)
			}
		}()
		done <- work(ctx, b, n)
	}()
	select {
	case err := <-done:
		if ctx.Err() == nil {
			return err
		}
	case <-ctx.Done():
		select {
		case <-done:
		case <-time.After(10 * time.Second):
			return errLeftBehind
		}
	}
	return errFeatureLimit
}

func reportFeatures(w *sheet, results []*featureResult) {
	rows := [][]string{{"feature", "interface", "size", "ms", "ratio", "ms at 10×", "ratio", "growth", "CPU, ms"}}
	for _, r := range results {
		row := []string{r.name, r.via, thousands(float64(r.size))}
		for i, n := range []int{r.size, 10 * r.size} {
			if r.ours[i] == 0 {
				row = append(row, "failed", "")
				continue
			}
			w.keepTimes(r.label(), fmt.Sprint("settle, size ", n), r.ours[i])
			if r.theirs[i] > 0 {
				w.keepTimes(r.label(), fmt.Sprint("plain, size ", n), r.theirs[i])
			}
			row = append(row, tenths(r.ours[i].Seconds()*1000), tenths(r.ratio(i)))
		}
		rows = append(rows, append(row, tenths(r.growth()), tenths(r.cpus[1].Seconds()*1000)))
	}
	table(w, rows)
}

// tenths formats a figure with one decimal. Zero stands for a missing figure.
func tenths(v float64) string {
	if v == 0 {
		return ""
	}
	return fmt.Sprintf("%.1f", v)
}

// reportWorstFeatures lists the failed rows, those that grow fastest, and the worst ratios.
func reportWorstFeatures(w *sheet, all []*featureResult) {
	const mostGrowth = 15
	var problems []string
	for _, r := range all {
		if r.err != nil {
			problems = append(problems, fmt.Sprintf("- %s failed %s", r.label(), strings.Join(strings.Fields(r.err.Error()), " ")))
		} else if r.growth() > mostGrowth {
			problems = append(problems, fmt.Sprintf("- %s grows %.0f times.", r.label(), r.growth()))
		}
	}
	fmt.Fprintf(w, "#### Failed rows, and growth above %d\n\n%s\n\n", mostGrowth, cmp.Or(strings.Join(problems, "\n"), "None."))
	all = slices.DeleteFunc(slices.Clone(all), func(r *featureResult) bool { return r.worstRatio() == 0 })
	slices.SortStableFunc(all, func(a, b *featureResult) int { return cmp.Compare(b.worstRatio(), a.worstRatio()) })
	rows := [][]string{{"feature", "interface", "backend", "ratio", "ratio at 10×", "ms at 10×"}}
	for _, r := range all[:min(worstShown, len(all))] {
		rows = append(rows, []string{r.name, r.via, r.backend, tenths(r.ratio(0)), tenths(r.ratio(1)), tenths(r.ours[1].Seconds() * 1000)})
	}
	fmt.Fprint(w, "#### The worst ratios\n\n")
	table(w, rows)
}
