package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// statusDrill is a situation that the command, the web UI and the metric must describe alike.
type statusDrill struct {
	name     string
	want     []string // the kind and severity of each item, in order
	evidence string   // part of the first item's text
	advice   string   // part of what the first item's command prints
	run      func(*deployment)
	then     func(*deployment) // optional; it must leave nothing to report
}

var statusDrills = []statusDrill{
	{name: "unused services", run: func(d *deployment) {
		d.start(settle.Ack(), d.scheduler(), d.batches, d.orders.Retention(sqlq.Retention{KeepProcessed: time.Hour}))
		d.advance(4 * time.Minute)
	}},
	{name: "one dead letter", want: []string{"dead-letters warning"}, advice: "invalid address", run: func(d *deployment) {
		d.start(settle.DeadLetter(errors.New("invalid address")))
		d.traffic(1, time.Minute)
	}},
	{name: "every job is dead-lettered", want: []string{"failing-jobs urgent", "dead-letters urgent"}, advice: "no template", run: func(d *deployment) {
		d.start(settle.DeadLetter(errors.New("no template")))
		d.traffic(14, 20*time.Second)
	}},
	{name: "timed pause", want: []string{"growing warning", "paused warning"}, run: func(d *deployment) {
		d.start(settle.Ack())
		require.NoError(d.t, d.ctl.PauseUntil(d.t.Context(), "jobs/orders", time.Now().Add(time.Hour)))
		d.traffic(25, 10*time.Second)
	}},
	{name: "scaled to zero", want: []string{"no-workers warning"}, advice: "stopped", run: func(d *deployment) { d.scaleToZero(4 * time.Minute) }},
	{name: "never scaled up", want: []string{"no-workers urgent"}, advice: "stopped", run: func(d *deployment) { d.scaleToZero(7 * time.Minute) }},
	{name: "queue that was never consumed", want: []string{"no-workers urgent"}, evidence: "65", run: func(d *deployment) {
		d.start(settle.Ack())
		d.enqueue(d.orders, 65, settle.Message{To: "odrers"})
		d.advance(4 * time.Minute)
	}},
	{name: "open batch", want: []string{"stalled-batch warning"}, advice: "open", run: func(d *deployment) {
		d.start(settle.Ack(), d.batches)
		d.newBatch(0)
		d.advance(4 * time.Minute)
	}},
	{name: "renamed schedules", want: []string{"overdue warning", "overdue warning"}, advice: "-forget NAME", run: func(d *deployment) {
		d.start(settle.Ack(), d.scheduler("Digest", "cleanup"))
		d.stop()
		d.options.Schedulers = []*schedule.Scheduler{d.scheduler("summary")}
		d.start(settle.Ack(), d.options.Schedulers[0])
		d.advance(3 * time.Minute)
	}, then: func(d *deployment) {
		assert.Contains(d.t, d.operate("schedules -forget summary").errs, "no retired entry")
		assert.Zero(d.t, d.operate("schedules -forget Digest").code)
		assert.Contains(d.t, d.request(http.MethodGet, "?view=schedules", ""), "Forget cleanup")
		d.request(http.MethodPost, "?view=schedules", "do=forget&entry=cleanup&scheduler=."+d.scheduler().Name())
	}},
	{name: "scheduler was never added", want: []string{"overdue urgent"}, evidence: "Runtime.Add", run: func(d *deployment) {
		d.options.Schedulers = []*schedule.Scheduler{d.scheduler("digest")}
		d.start(settle.Ack(), d.scheduler())
		assert.Contains(d.t, d.request(http.MethodGet, "?view=schedules", ""), "not started")
		d.advance(4 * time.Minute)
	}, then: func(d *deployment) { d.rt.Add(d.options.Schedulers[0]) }},
	{name: "scheduler is no longer added", want: []string{"overdue urgent"}, advice: "overdue", run: func(d *deployment) {
		d.options.Schedulers = []*schedule.Scheduler{d.scheduler("Digest")}
		d.start(settle.Ack(), d.options.Schedulers[0])
		d.stop()
		d.start(settle.Ack())
		d.advance(5 * time.Minute)
	}},
	{name: "only a scheduler without entries is left", want: []string{"overdue urgent"}, advice: "overdue", run: func(d *deployment) {
		d.start(settle.Ack(), d.scheduler("digest"))
		d.stop()
		d.start(settle.Ack(), d.scheduler())
		d.advance(3 * time.Minute)
	}},
	{name: "every job is snoozed", want: []string{"snoozing urgent"}, advice: "charge", run: func(d *deployment) {
		d.start(settle.Snooze(30 * time.Second))
		d.traffic(12, 20*time.Second)
	}},
	{name: "a few jobs poll", want: []string{"snoozing info"}, advice: "charge", run: func(d *deployment) {
		d.start(settle.Snooze(30 * time.Second))
		d.traffic(4, time.Minute)
		var stored string
		require.NoError(d.t, d.db.SQL().QueryRow("SELECT state FROM settle_control WHERE parent = 'workers'").Scan(&stored))
		assert.Empty(d.t, decodeAll[control.Worker](d.t, stored)[0].Attention, "as an older release reads the report")
	}},
	{name: "deploys restart a long job", want: []string{"restarting urgent"}, evidence: "DrainTimeout", advice: "charge", run: func(d *deployment) {
		d.takes = 4 * time.Minute
		d.traffic(1, 0)
		for range 3 {
			d.start(settle.Ack())
			d.stop()
		}
		assert.Contains(d.t, d.log.String(), `jobs="charge 1" drain_timeout=15s`)
		d.start(settle.Ack())
		d.advance(3*time.Minute + 30*time.Second)
	}, then: func(*deployment) {}},
	{name: "forgotten limit", want: []string{"limited urgent"}, evidence: "whole queue: 0.01/s", advice: "0.01", run: func(d *deployment) {
		d.start(settle.Ack())
		d.limit(control.Limit{Rate: .01})
		d.traffic(30, 10*time.Second)
		assert.Equal(d.t, []int{exitOK, exitOK}, d.exitCodes(), "it may be a campaign that is still being enqueued")
		d.traffic(36, 10*time.Second)
	}},
	{name: "workers lack Control", want: []string{"uncontrolled urgent"}, evidence: "concurrency 1", advice: "jobs/orders", run: func(d *deployment) {
		d.options.Control = d.ctl
		d.takes = 5 * time.Minute
		d.limit(control.Limit{Concurrency: 1})
		d.traffic(4, 0)
		d.start(settle.Ack())
		d.advance(4 * time.Minute)
	}},
}

func TestStatusDrills_CommandPageAndMetricAgree(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, drill := range statusDrills {
		t.Run(drill.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				d := newDeployment(t)
				drill.run(d)
				items := d.expect(drill.want)
				for i, item := range items {
					result := d.operate(strings.TrimPrefix(item.Command, "settle -url URL "))
					assert.Zero(t, result.code, "%s: %s", item.Command, result.errs)
					assert.NotContains(t, result.errs, "no matching", item.Command)
					if i == 0 {
						assert.Contains(t, item.Text, drill.evidence)
						assert.Contains(t, result.out+result.errs, drill.advice, item.Command)
					}
				}
				if drill.then != nil {
					drill.then(d)
					d.advance(90 * time.Second)
					d.expect(nil)
				}
			})
		})
	}
}

// deployment is a service on a fake clock, with one process at a time.
type deployment struct {
	*site
	pool    *sqlite.DB // of the processes
	ctl     *control.Control
	queue   string           // that the next process consumes
	takes   time.Duration    // for each job
	options settleui.Options // with a Control, the runtime gets none
	log     strings.Builder  // read it only while no process runs

	rt   *settle.Runtime
	ui   http.Handler
	stop func()
}

func newDeployment(t *testing.T) *deployment {
	s := newSite(t, kindSQLite)
	pool, err := sqlite.Open(strings.TrimPrefix(s.url, "sqlite:"), sqlite.Options{Poll: 10 * time.Second})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, pool.Close()) })
	return &deployment{site: s, pool: pool, ctl: control.New(s.db, control.Options{}), queue: "orders"}
}

func (d *deployment) start(outcome settle.Outcome, services ...settle.Service) {
	rt := &settle.Runtime{Logger: slog.New(slog.NewTextHandler(&d.log, nil))}
	if d.options.Control == nil {
		rt.Control = control.New(d.pool, control.Options{})
	}
	rt.Handle(d.pool.Queue(sqlq.Jobs("jobs", d.queue)), func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
		if !ctxtime.Sleep(ctx, d.takes) {
			return settle.Retry(ctx.Err())
		}
		return outcome
	}, settle.JobOptions(4, d.queue+deadSuffix))
	rt.Add(services...)
	d.rt = rt
	d.ui = settleui.New(rt, d.options)
	ctx, cancel := context.WithCancel(d.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(d.t, rt.Run(ctx)) })
	d.stop = func() {
		cancel()
		running.Wait()
	}
	d.t.Cleanup(d.stop)
	d.advance(1500 * time.Millisecond) // so that a drill looks between two reports
}

func (d *deployment) advance(by time.Duration) {
	ctxtime.Sleep(d.t.Context(), by)
	synctest.Wait()
}

func (d *deployment) traffic(jobs int, interval time.Duration) {
	for range jobs {
		d.enqueue(d.orders, 1, settle.Message{Type: "charge"})
		d.advance(interval)
	}
}

// scaleToZero leaves a job waiting while only another queue has a worker.
func (d *deployment) scaleToZero(wait time.Duration) {
	d.start(settle.Ack())
	d.stop()
	d.queue = "other"
	d.start(settle.Ack())
	d.traffic(1, wait)
}

func (d *deployment) limit(l control.Limit) {
	require.NoError(d.t, d.ctl.SetLimit(d.t.Context(), "jobs/orders", l))
}

func (d *deployment) scheduler(names ...string) *schedule.Scheduler {
	s := &schedule.Scheduler{DB: d.db}
	for _, name := range names {
		s.Entries = append(s.Entries, schedule.Entry{
			Name: name, When: schedule.Every(time.Minute), To: d.orders, Message: func(time.Time) settle.Message { return settle.Message{} },
		})
	}
	return s
}

func (d *deployment) request(method, query, form string) string {
	request := httptest.NewRequest(method, "/"+query, strings.NewReader(form))
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	response := httptest.NewRecorder()
	uitest.Local(d.ui).ServeHTTP(response, request)
	return response.Body.String()
}

func (d *deployment) exitCodes() []int {
	return []int{d.operate("status -check").code, d.operate("status -check-urgent").code}
}

var listedItem = regexp.MustCompile(`([\w-]+)</span> <span class="severity" data-level="(\w+)">`)

// expect compares the three lists and the exit codes with want, and returns the items of the command.
func (d *deployment) expect(want []string) []advice {
	items := decodeAll[struct{ Attention []advice }](d.t, d.operate("-json status").out)[0].Attention
	var printed, shown []string
	var problems []triage.Problem
	codes := []int{exitOK, exitOK}
	for _, a := range items {
		printed = append(printed, fmt.Sprintf("%s %s", a.Kind, a.Severity))
		problems = append(problems, triage.Problem{Kind: a.Kind, Queue: a.Queue, Name: a.Name, Severity: a.Severity})
		if a.Severity != settle.SeverityInfo {
			codes[0] = exitAttention
		}
		if a.Severity == settle.SeverityUrgent {
			codes[1] = exitAttention
		}
	}
	for _, match := range listedItem.FindAllStringSubmatch(d.request(http.MethodGet, "", ""), -1) {
		shown = append(shown, match[1]+" "+match[2])
	}
	assert.Equal(d.t, want, printed, "the command")
	assert.Equal(d.t, want, shown, "the web UI")
	assert.Equal(d.t, problems, (&triage.Monitor{Runtime: d.rt}).Problems(d.t.Context()), "the metric")
	assert.Equal(d.t, codes, d.exitCodes())
	return items
}

func TestSchedules_ForgetDeletesOnlyOverdueRows(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.exec("INSERT INTO schedules VALUES ('a: 30 6 * * *', '%[1]s'), ('b: 30 6 * * *', '%[1]s'), ('a: 30 7 * * *', '%[2]s')",
			"2020-01-15T06:30:00Z", time.Now().Add(time.Hour).UTC().Format(time.RFC3339))
		s.grant(map[string]string{"schedules": "SELECT, DELETE"})
		before := s.snapshot()
		assert.Contains(t, s.operate("schedules -forget a").out, "forgot")
		assert.NotZero(t, s.operate("schedules -forget a").code)
		assert.Equal(t, map[string]int{"schedules": 1}, s.changedSince(before))
	})
}
