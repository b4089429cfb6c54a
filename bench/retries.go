package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

// This file measures an outage of something that some handlers need. Their jobs keep arriving, and every
// attempt fails until the outage ends. Healthy jobs share the queue.

const (
	outageFor  = 25 * time.Second
	retryAfter = 5 * time.Second

	// Each tick enqueues one healthy job and failingPerTick others.
	retryTick      = 10 * time.Millisecond
	failingPerTick = 3
)

// The figures of the retries.
const (
	figureAttemptCPU = "CPU per attempt, ms"
	figureLateP50    = "Lateness p50, ms"
	figureLateP99    = "Lateness p99, ms"
)

var retriesHeader = []string{"Backend", "Library", figureAttemptCPU, figureLateP50, figureLateP99, figureP50, figureP99}

// retryArgs is a job of this load.
type retryArgs struct {
	Number int
	Fails  bool // during the outage
}

// Kind implements river.JobArgs.
func (retryArgs) Kind() string { return "retry" }

// retryClient is a running library with a new queue.
type retryClient struct {
	enqueue func(context.Context, []retryArgs) error
	stop    func() error
}

// retryLibrary starts a consumer that calls work, and retries a failed job after the delay.
type retryLibrary struct {
	name  string
	start func(ctx context.Context, delay time.Duration, work func(retryArgs) error) (*retryClient, error)
}

func retriesParts() []part {
	onTable := func(d database, peers ...retryLibrary) part {
		return retriesPart(d.name, d.title, d.about, append([]retryLibrary{settleRetries(d.retryQueue)}, peers...)...)
	}
	return []part{
		onTable(postgresDatabase, retryLibrary{riverLibrary, startRiverRetries}),
		onTable(mysqlDatabase),
		onTable(mariadbDatabase),
		onTable(sqliteDatabase),
		retriesPart("rabbit", "RabbitMQ", aboutRabbit, settleRetries(rabbitRetryQueue), retryLibrary{"one wait queue by hand", startRawRabbitRetries}),
		retriesPart("kafka", "Kafka", aboutKafka, settleRetries(kafkaRetryQueue)),
		retriesPart("pulsar", "Pulsar", aboutPulsar, settleRetries(pulsarRetryQueue)),
	}
}

func retriesPart(name, title string, about func(context.Context) (string, error), libraries ...retryLibrary) part {
	measure := func(ctx context.Context, w *sheet, scale int) error {
		for _, l := range libraries {
			if w.alone != "" && l.name != w.alone {
				continue
			}
			if err := l.measure(ctx, w, time.Duration(scale)); err != nil {
				return fmt.Errorf("%s: %w", l.name, err)
			}
		}
		table(w, append([][]string{retriesHeader}, retriesRows(w.series)...))
		return nil
	}
	return part{name: retriesSet + "-" + name, set: retriesSet, about: about, extras: []extra{{title, measure}}}
}

func retriesRows(series []figures.Series) [][]string { return libraryRows(retriesHeader, series) }

func (l retryLibrary) measure(ctx context.Context, w *sheet, scale time.Duration) (err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	o := &outage{delay: retryAfter / scale, due: make(map[int]time.Time)}
	client, err := l.start(ctx, o.delay, o.work)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, client.stop()) }()
	if err := o.play(ctx, client, ordinaryWarmUp/scale, 0); err != nil {
		return err
	}
	before, beforeErr := machineCPU()
	playErr := o.play(ctx, client, outageFor/scale, failingPerTick)
	after, afterErr := machineCPU()
	if err := errors.Join(beforeErr, playErr, afterErr); err != nil {
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.late) == 0 {
		return errors.New("no job was retried; lower -scale")
	}
	w.keep(l.name, figureAttemptCPU, 1000*(after-before).Seconds()/float64(o.attempts))
	w.keep(l.name, figureLateP50, percentileMillis(o.late, 50))
	w.keep(l.name, figureLateP99, percentileMillis(o.late, 99))
	w.keep(l.name, figureP50, percentileMillis(o.waits, 50))
	w.keep(l.name, figureP99, percentileMillis(o.waits, 99))
	return nil
}

func percentileMillis(all []time.Duration, percent int) float64 {
	slices.Sort(all)
	return 1000 * all[len(all)*percent/100].Seconds()
}

// outage is the load of one library, and its results.
type outage struct {
	delay time.Duration

	mu       sync.Mutex // guards the fields below
	ends     time.Time
	enqueued int
	due      map[int]time.Time // of each unfinished job: its enqueue, or the end of its delay
	failed   map[int]bool
	attempts int
	late     []time.Duration // of retries
	waits    []time.Duration // of healthy jobs
}

// play enqueues for some time, and waits until all jobs have finished. It replaces the results. It does not
// wait for one enqueue before the next, so a slow library gets the same load.
func (o *outage) play(ctx context.Context, client *retryClient, length time.Duration, failing int) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	began := time.Now()
	o.begin(began.Add(length))
	var calls sync.WaitGroup
	for next := began; next.Sub(began) < length && ctx.Err() == nil; next = next.Add(retryTick) {
		wait(ctx, time.Until(next))
		jobs := o.newJobs(failing)
		calls.Go(func() {
			if err := client.enqueue(ctx, jobs); err != nil {
				fail(err)
			}
		})
	}
	calls.Wait()
	for o.unfinished() > 0 && ctx.Err() == nil {
		wait(ctx, retryTick)
	}
	return context.Cause(ctx)
}

func (o *outage) begin(ends time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.ends = ends
	o.failed = make(map[int]bool)
	o.attempts = 0
	o.late = nil
	o.waits = nil
}

// newJobs returns one healthy job and some failing ones.
func (o *outage) newJobs(failing int) []retryArgs {
	o.mu.Lock()
	defer o.mu.Unlock()
	jobs := make([]retryArgs, 1+failing)
	for i := range jobs {
		o.enqueued++
		jobs[i] = retryArgs{Number: o.enqueued, Fails: i > 0}
		o.due[o.enqueued] = time.Now()
	}
	return jobs
}

func (o *outage) unfinished() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.due)
}

var errOutage = errors.New("the payment service is unavailable")

// work is the handler of every library.
func (o *outage) work(j retryArgs) error {
	now := time.Now()
	o.mu.Lock()
	defer o.mu.Unlock()
	o.attempts++
	due, unfinished := o.due[j.Number]
	switch {
	case !unfinished:
		return nil
	case !j.Fails:
		o.waits = append(o.waits, now.Sub(due))
	case o.failed[j.Number]:
		o.late = append(o.late, now.Sub(due))
	}
	if j.Fails && now.Before(o.ends) {
		o.failed[j.Number] = true
		o.due[j.Number] = now.Add(o.delay)
		return errOutage
	}
	delete(o.due, j.Number)
	return nil
}

// machineCPU returns the time that all processors have spent on user and system work.
func machineCPU() (time.Duration, error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, fmt.Errorf("the CPU time is measured only on Linux: %w", err)
	}
	var user, nice, system, idle, waiting, interrupts, softInterrupts time.Duration
	if _, err := fmt.Sscan(strings.TrimPrefix(string(text), "cpu"), &user, &nice, &system, &idle, &waiting, &interrupts, &softInterrupts); err != nil {
		return 0, err
	}
	return (user + nice + system + interrupts + softInterrupts) * procTick, nil
}
