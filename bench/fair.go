package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/figures"
	"github.com/settlemq/settle/sqlq/control"
)

// This file measures a fair queue: what tenants get from it, and what it costs.

const (
	fairTenantsPart = fairSet + "-tenants"

	fairWorkers = 16
	fairBacklog = 20_000
	fairHandler = 40 * time.Millisecond
	fairFor     = 5 * time.Second
	quietEvery  = 700 * time.Millisecond

	fairTenants = 1000 // each has 1,000 jobs
	// fairWarmUp outlasts the first reading of a million jobs.
	fairWarmUp   = 15 * time.Second
	unfairWarmUp = 4 * time.Second
)

// The figures of a fair queue.
const (
	figureQuietWait  = "A quiet tenant waits at most, ms"
	figureInUse      = "Workers in use, %"
	figureLeastShare = "Smallest share, % of an equal one"
	figureUnfairRate = "Unfair, jobs/s"
	figureFairRate   = "Fair, jobs/s"
	figureFairRatio  = "Ratio"
)

var (
	fairHeader     = []string{"Database", "Set-up", figureQuietWait, figureInUse, figureLeastShare}
	fairCostHeader = []string{"Database", "Handlers", figureUnfairRate, figureFairRate, figureFairRatio}
)

// fairSetUp is a backlog and a limit for each tenant.
type fairSetUp struct {
	name  string
	limit int
	busy  int    // tenants
	key   string // an SQL expression; see queueTable.insert
}

var fairSetUps = []fairSetUp{
	{"the defaults", 0, 1, "'0'"},
	{"a limit of 2 per tenant", 2, 1, "'0'"},
	{"a limit of 14", 14, 1, "'0'"},
	{"a limit of 14, and four busy tenants whose jobs alternate", 14, 4, "(d.i % 4)::text"},
	{"four busy tenants that enqueued in sequence", 0, 4, "(e.i / 5)::text"},
}

func fairParts() []part {
	all := []part{{name: fairTenantsPart, set: fairSet, about: aboutPostgres, extras: []extra{{"PostgreSQL", measureTenants}}}}
	for _, d := range []database{postgresDatabase, mysqlDatabase} {
		all = append(all, part{name: fairSet + "-replicas-" + d.name, set: fairSet, about: d.about, extras: []extra{{d.title, d.measureFairReplicas}}})
	}
	for _, d := range []database{postgresDatabase, mysqlDatabase, mariadbDatabase, sqliteDatabase} {
		all = append(all, part{name: fairCostSet + "-" + d.name, set: fairCostSet, about: d.about, extras: []extra{{d.title, d.measureFairCost}}})
	}
	return all
}

func fairRows(series []figures.Series) [][]string { return libraryRows(fairHeader, series) }

func fairCostRows(series []figures.Series) [][]string { return libraryRows(fairCostHeader, series) }

// tenantRun counts what the handlers of one consumer do.
type tenantRun struct {
	takes time.Duration

	mu       sync.Mutex // guards the fields below
	starts   map[string]int
	enqueued time.Time // of the quiet tenant's waiting job; zero if there is none
	longest  time.Duration
}

const quietKey = "quiet"

func (r *tenantRun) handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	r.mu.Lock()
	r.starts[d.Key]++
	if d.Key == quietKey {
		r.longest = max(r.longest, time.Since(r.enqueued))
		r.enqueued = time.Time{}
	}
	r.mu.Unlock()
	time.Sleep(r.takes)
	return settle.Ack()
}

// during returns the jobs that each tenant starts while f runs, and their sum per second.
func (r *tenantRun) during(f func()) (starts map[string]int, rate float64) {
	began := time.Now()
	r.swapStarts()
	f()
	starts = r.swapStarts()
	for _, n := range starts {
		rate += float64(n) / time.Since(began).Seconds()
	}
	return starts, rate
}

func (r *tenantRun) swapStarts() map[string]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	starts := r.starts
	r.starts = make(map[string]int)
	return starts
}

// noteEnqueue reports whether the quiet tenant has no waiting job, and then records that it gets one.
func (r *tenantRun) noteEnqueue() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.enqueued.IsZero() {
		r.longest = max(r.longest, time.Since(r.enqueued))
		return false
	}
	r.enqueued = time.Now()
	return true
}

// consumeTenants runs a consumer while f runs. limits may be nil.
func consumeTenants(ctx context.Context, source settle.Source, limits settle.Control, takes time.Duration, f func(*tenantRun)) error {
	r := &tenantRun{takes: takes, starts: make(map[string]int)}
	rt := &settle.Runtime{Logger: errorLogger, Control: limits}
	sub := rt.Handle(source, r.handle, jobOptions(fairWorkers))
	ended := make(chan error, 1)
	go func() { ended <- rt.Run(ctx) }()
	if sub.WaitOpen(ctx) == nil {
		f(r)
	}
	return errors.Join(rt.Shutdown(ctx), <-ended)
}

func measureTenants(ctx context.Context, w *sheet, scale int) error {
	for _, s := range fairSetUps {
		if err := s.measure(ctx, w, time.Duration(scale)); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	table(w, append([][]string{fairHeader}, fairRows(w.series)...))
	return nil
}

func (s fairSetUp) measure(ctx context.Context, w *sheet, scale time.Duration) error {
	fair := jobsTable()
	fair.FairBy = string(control.ByKey)
	t, err := postgresDatabase.create(ctx, fair, 0)
	if err != nil {
		return err
	}
	defer t.end()
	limit, end, err := newSharedLimit(ctx, control.Limit{By: control.ByKey, Concurrency: s.limit})
	if err != nil {
		return err
	}
	defer end()
	err = errors.Join(t.insert(ctx, fairBacklog, "queue, msg_key", "'bench', "+s.key), t.refresh(ctx, true))
	if err == nil && s.limit > 0 {
		err = limit.set(ctx, control.NameOf(t.queue))
	}
	if err != nil {
		return err
	}
	var enqueueErr error
	err = consumeTenants(ctx, t.queue, limit.control, fairHandler, func(r *tenantRun) {
		wait(ctx, quietEvery/scale)
		starts, rate := r.during(func() {
			for range fairFor / quietEvery {
				if r.noteEnqueue() {
					enqueueErr = errors.Join(enqueueErr, t.queue.Publish(ctx, settle.Message{Key: quietKey}))
				}
				wait(ctx, quietEvery/scale)
			}
		})
		r.noteEnqueue() // a job that still waits counts too
		busy := make([]int, s.busy)
		total := 0
		for i := range busy {
			busy[i] = starts[fmt.Sprint(i)]
			total += busy[i]
		}
		w.keep(s.name, figureQuietWait, 1000*r.longest.Seconds())
		w.keep(s.name, figureInUse, 100*rate*fairHandler.Seconds()/fairWorkers)
		w.keep(s.name, figureLeastShare, 100*float64(slices.Min(busy)*s.busy)/float64(max(total, 1)))
	})
	return errors.Join(err, enqueueErr)
}

// measureFairCost drains a part of one large backlog without and with FairBy.
func (d database) measureFairCost(ctx context.Context, w *sheet, scale int) error {
	t, err := d.create(ctx, jobsTable(), 0)
	if err != nil {
		return err
	}
	defer t.end()
	if err := errors.Join(t.insert(ctx, 1000*fairTenants/scale, "queue, msg_key", "'bench', e.i"), t.refresh(ctx, true)); err != nil {
		return err
	}
	rate := func(fairBy control.By, warmUp time.Duration) (rate float64, err error) {
		table := jobsTable()
		table.FairBy = string(fairBy)
		err = consumeTenants(ctx, t.another(table), nil, 0, func(r *tenantRun) {
			wait(ctx, warmUp/time.Duration(scale))
			_, rate = r.during(func() { wait(ctx, fairFor/time.Duration(scale)) })
		})
		return rate, err
	}
	before, beforeErr := rate(control.ByQueue, unfairWarmUp)
	fair, fairErr := rate(control.ByKey, fairWarmUp)
	after, afterErr := rate(control.ByQueue, unfairWarmUp)
	if err := errors.Join(beforeErr, fairErr, afterErr); err != nil {
		return err
	}
	unfair := (before + after) / 2
	w.keep("empty", figureUnfairRate, unfair)
	w.keep("empty", figureFairRate, fair)
	w.keep("empty", figureFairRatio, fair/unfair)
	table(w, append([][]string{fairCostHeader}, fairCostRows(w.series)...))
	return nil
}
