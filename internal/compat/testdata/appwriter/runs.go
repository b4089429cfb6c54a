package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/brokerjobs"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

const decade = century / 10

func init() { features = append(features, writeRecentRuns, writeSeeds) }

// writeRecentRuns leaves a run of each trigger and a skipped run, and prints what History returns for them.
func writeRecentRuns(s *schedule.Scheduler, queue func(name string) schedule.Target) {
	report := func(argument string, options ...job.Option) *schedule.Scheduler {
		return &schedule.Scheduler{DB: s.DB, Entries: []schedule.Entry{{
			Name: "Müller's Report", When: schedule.Every(decade), To: queue("reports"), RunOnStart: argument == "start",
			Message: task.Periodic(func(time.Time) string { return argument }, options...),
		}}}
	}
	reader := &schedule.Scheduler{DB: s.DB} // without the entry, it finds runs only once all rows exist
	runs := func() []schedule.Run { return must(reader.History(ctx))["müller's report"].Runs }

	runUntil(report("start"), func() bool { return len(runs()) == 1 })
	rewind(s, "report")
	runUntil(report("due"), func() bool { return len(runs()) == 2 })
	check(report("manual", job.Unique("report")).RunNow(ctx, "Müller's Report"))
	rewind(s, "report")
	runUntil(report("skipped", job.Unique("report")), func() bool { return len(runs()) == 4 })
	printResult("Recent runs", runs())
}

// writeSeeds publishes a run at start and two instants to a broker, and prints their IDs. Every publish
// fails, so the start row and the seed row keep the times from which the IDs derive.
func writeSeeds(s *schedule.Scheduler, _ func(string) schedule.Target) {
	to := &unconfirmedQueue{QuorumQueue: &rabbit.QuorumQueue{Queue: "invoices"}, ids: map[string]string{}}
	scheduler := &schedule.Scheduler{DB: s.DB, Entries: []schedule.Entry{{
		Name: "Müller's Import", When: schedule.Every(century), To: to, RunOnStart: true,
		Message: func(time.Time) settle.Message { return settle.Message{Body: []byte("start")} },
	}, {
		Name: "Müller's Invoice", When: schedule.Every(decade), To: to, Missed: schedule.MissedAll,
		Message: func(at time.Time) settle.Message { return settle.Message{Body: []byte(at.Format(time.DateOnly))} },
	}}}
	runUntil(scheduler, func() bool { return to.count() == 1 })
	rewind(s, "invoice")
	runUntil(scheduler, func() bool { return to.count() >= 3 })
	printResult("IDs", to.ids)
}

// unconfirmedQueue is a broker's queue that receives each message, but never confirms it.
type unconfirmedQueue struct {
	*rabbit.QuorumQueue
	mu  sync.Mutex
	ids map[string]string // by body
}

func (q *unconfirmedQueue) PublishIn(ctx context.Context, _ engine.Execer, msgs ...settle.Message) error {
	return brokerjobs.PublishScheduled(ctx, q, msgs)
}

func (q *unconfirmedQueue) Publish(_ context.Context, msgs ...settle.Message) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, m := range msgs {
		q.ids[string(m.Body)] = m.ID
	}
	return errors.New("timeout")
}

func (q *unconfirmedQueue) count() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.ids)
}

func runUntil(s *schedule.Scheduler, done func() bool) {
	running, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		for !done() {
			time.Sleep(10 * time.Millisecond)
		}
	}()
	check(s.Run(running))
}

// rewind makes the instants since 2000 due, for the entry whose name ends with suffix.
func rewind(s *schedule.Scheduler, suffix string) {
	must(s.DB.Database().DB.Exec(ctx, "UPDATE schedules SET last_at = '2000-01-01T00:00:00Z' WHERE entry LIKE '%"+suffix+": %'"))
}

// printResult prints a value as an SQL comment, from which the tests read it.
func printResult(label string, value any) {
	fmt.Printf("-- %s: %s\n", label, must(json.Marshal(value)))
}
