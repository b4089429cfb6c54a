package symptom_test

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// drill is a deployment. In an incident, it breaks after a minute and is repaired five minutes later.
type drill struct {
	name         string
	kind         settle.SymptomKind
	evidence     string // part of the item's text or error
	needsControl bool
	unlogged     bool // only the control table shows it
	backsOff     bool // only a retry after a long backoff ends it
	setUp        func(*site)
}

var incidents = []drill{
	{name: "one type fails", kind: symptom.FailingJobs, evidence: "bank is down", setUp: func(s *site) {
		s.consume(s.faulty(fail))
		s.traffic("charge", "email")
	}},
	{name: "the only job of a type fails in several processes", backsOff: true, kind: symptom.FailingJobs, evidence: "bank is down", setUp: func(s *site) {
		s.consume(s.faulty(fail))
		s.consume(s.faulty(fail))
		s.traffic("email")
		s.onBreak = func() { s.publish(1, charge) }
	}},
	{name: "retries wait in memory for an hour", kind: symptom.FailingJobs, evidence: "bank is down", setUp: func(s *site) {
		s.broker.Delay = settle.DelayInProcess
		s.consume(s.faulty(returns(settle.RetryAfter(time.Hour, errBank))))
		s.every(30*time.Second, func() { s.publish(1, charge) })
	}},
	{name: "most attempts fail", kind: symptom.FailingJobs, evidence: "% of the deliveries", setUp: func(s *site) {
		s.consume(s.faulty(func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if d.Attempt < 5 {
				return settle.Retry(errBank)
			}
			return settle.Ack()
		}))
		s.traffic("charge", "email")
	}},
	{name: "a lower failure rate is set", kind: symptom.FailingJobs, evidence: "bank is down", setUp: func(s *site) {
		s.options.Attention.FailureRate = .05
		s.consume(s.faulty(failsEvery(5)))
		s.traffic("charge", "email")
	}},
	{name: "handlers panic", kind: symptom.FailingJobs, evidence: "bank is down", setUp: func(s *site) {
		s.consume(s.faulty(func(context.Context, *settle.Delivery) settle.Outcome { panic(errBank) }))
		s.traffic("charge", "email")
	}},
	{name: "handlers time out", kind: symptom.FailingJobs, evidence: "deadline exceeded", setUp: func(s *site) {
		s.options.Timeout = time.Minute
		s.consume(s.faulty(func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
			<-ctx.Done()
			return settle.Retry(ctx.Err())
		}))
		s.traffic("charge", "email")
	}},
	{name: "handlers hang past their timeout", kind: symptom.Hung, evidence: "ignores its timeout", setUp: func(s *site) {
		s.options.Timeout = time.Minute
		s.consume(s.faulty(s.hang))
		s.traffic("charge", "email")
	}},
	{name: "handlers hang within a long timeout", kind: symptom.Stalled, evidence: "do not return", setUp: func(s *site) {
		s.options.Timeout = time.Hour
		s.consume(s.faulty(s.hang))
		s.traffic("charge", "email")
	}},
	{name: "handlers without a timeout hang in one process", kind: symptom.Hung, evidence: "no Timeout", setUp: func(s *site) {
		s.consume(s.faulty(s.hang))
		s.publish(20, charge)
		s.advance(time.Second) // the first process learns the usual run time
		s.consume(ack)
		s.traffic("charge", "email")
	}},
	{name: "one type hangs while workers are free", kind: symptom.Hung, evidence: "charge", setUp: func(s *site) {
		s.options.Workers = 200
		s.consume(s.faulty(s.hang))
		s.traffic("charge", "email")
	}},
	{name: "the first handlers hang with a backlog of one", kind: symptom.Stalled, evidence: "do not return", setUp: func(s *site) {
		s.useTable(false)
		s.consume(s.hang)
		s.onBreak = func() { s.publish(5, charge) }
	}},
	{name: "a batch handler exceeds LongestRun", kind: symptom.Hung, evidence: "LongestRun", setUp: func(s *site) {
		s.options.Attention.LongestRun = time.Minute
		s.start(func(rt *settle.Runtime) {
			rt.HandleBatch(s.queue, func(ctx context.Context, all []*settle.Delivery) []settle.Outcome {
				return []settle.Outcome{s.hang(ctx, all[0])}
			}, s.options)
		})
		s.onBreak = func() { s.publish(1, charge) }
	}},
	{name: "acks fail", kind: symptom.Unsettled, evidence: "bank is down", setUp: func(s *site) {
		s.broker.FailSettle = func(*settle.Delivery, settle.Verdict) error { return s.err() }
		s.consume(ack)
		s.traffic("charge", "email")
	}},
	{name: "one dead letter is rejected", kind: symptom.Unsettled, evidence: "bank is down", setUp: func(s *site) {
		s.broker.FailSettle = func(_ *settle.Delivery, v settle.Verdict) error {
			return s.refusal(v.Action == settle.ActionDeadLetter)
		}
		s.consume(onKey("a", returns(settle.DeadLetter(nil))))
		s.traffic("")
		s.onBreak = func() { s.publish(1, settle.Message{Key: "a"}) }
	}},
	{name: "a job snoozes in a loop", kind: symptom.Looping, evidence: "one message", setUp: func(s *site) {
		s.consume(onKey("a", s.faulty(returns(settle.Snooze(0)))))
		s.traffic("charge", "email")
		s.onBreak = func() { s.publish(1, settle.Message{Type: "charge", Key: "a"}) }
	}},
	{name: "every job of a type is snoozed", kind: symptom.Snoozing, evidence: "charge", setUp: func(s *site) {
		s.consume(s.faulty(returns(settle.Snooze(30 * time.Second))))
		s.traffic("charge", "email")
	}},
	{name: "the depth query times out", kind: symptom.Unchecked, evidence: "deadline exceeded", setUp: func(s *site) {
		s.queue = slowDepth{s.broker.Queue("jobs"), s}
		s.consume(ack)
	}},
	{name: "everything is dropped", kind: symptom.Dropping, evidence: "bank is down", setUp: func(s *site) {
		s.consume(s.faulty(returns(settle.Drop(errBank))))
		s.traffic("charge", "email")
	}},
	{name: "every job of a type expires", kind: symptom.Dropping, evidence: "expired", setUp: func(s *site) {
		s.options.Workers = 1
		s.consume(s.faulty(s.takes(9 * time.Second)))
		s.every(10*time.Second, func() {
			s.publish(1, charge)
			s.publish(1, settle.Message{Type: "quote", Expires: time.Second})
		})
	}},
	{name: "a type has no handler", kind: symptom.Unhandled, evidence: "charge", setUp: func(s *site) {
		s.consume(s.faulty(job.NewRouter().Handler()))
		s.traffic("charge", "email")
	}},
	{name: "a failing job blocks its key", backsOff: true, kind: symptom.FailingJobs, evidence: "one message", setUp: func(s *site) {
		s.useTable(true)
		s.consume(onKey("a", s.faulty(fail)))
		s.traffic("charge")
		s.onBreak = func() { s.publish(2, settle.Message{Type: "charge", Key: "a"}) }
	}},
	{name: "one long backoff blocks a key", kind: symptom.FailingJobs, evidence: "blocks its key", setUp: func(s *site) {
		s.useTable(true)
		s.options.Backoff = settle.Backoff{Base: 6 * time.Minute, Min: 6 * time.Minute, Max: 6 * time.Minute}
		s.consume(s.faulty(fail))
		s.onBreak = func() { s.publish(2, settle.Message{Type: "charge", Key: "a"}) }
	}},
	{name: "the only row cannot be claimed", kind: symptom.Stalled, evidence: "bank is down", setUp: func(s *site) {
		s.useTable(false)
		s.consume(ack)
		s.publish(1, settle.Message{Delay: 70 * time.Second})
		s.reject("UPDATE ON jobs WHEN OLD.id = 1")
	}},
	{name: "one row cannot be claimed while others complete", kind: symptom.Stalled, evidence: "workers are free", setUp: func(s *site) {
		s.useTable(false)
		s.consume(ack)
		s.publish(1, settle.Message{Delay: 70 * time.Second})
		s.reject("UPDATE ON jobs WHEN OLD.id = 1")
		s.traffic("email")
	}},
	{name: "the broker is unavailable", kind: symptom.Failing, evidence: "bank is down", setUp: func(s *site) {
		s.broker.FailOpen = func(string) error { return s.err() }
		s.consume(ack)
		s.onBreak = s.broker.Sever
	}},
	{name: "a rate limit is almost zero", kind: symptom.Stalled, evidence: "A limit", needsControl: true, setUp: func(s *site) {
		s.consume(ack)
		s.traffic("charge", "email")
		s.onBreak = func() { s.limit(control.Limit{Rate: 1e-6}) }
		s.onRepair = func() { s.limit(control.Limit{Rate: 100}) }
	}},
	{name: "a killed process keeps the permits", kind: symptom.Stalled, evidence: "A limit", needsControl: true, setUp: func(s *site) {
		s.limit(control.Limit{Concurrency: 1})
		s.onBreak = func() {
			s.publish(10, charge)
			s.crash(func(rt *settle.Runtime) { rt.Handle(s.queue, s.takes(10*time.Second), s.options) })
			s.consume(ack)
		}
		s.onRepair = func() { s.limit(control.Limit{Concurrency: 10}) }
	}},
	{name: "workers are too slow", kind: symptom.Growing, evidence: "growing", needsControl: true, unlogged: true, setUp: func(s *site) {
		s.consume(s.faulty(s.takes(time.Minute)))
		s.traffic("charge", "email")
	}},
	{name: "processes crash in a loop", kind: symptom.Crashing, evidence: "3 processes", needsControl: true, unlogged: true, setUp: func(s *site) {
		s.consume(ack)
		s.onBreak = func() {
			for range 3 {
				s.crash(func(rt *settle.Runtime) { rt.Handle(s.queue, ack, s.options) })
			}
		}
	}},
	{name: "the only process of a service is killed", kind: symptom.Service, evidence: "No live process", needsControl: true, unlogged: true, setUp: func(s *site) {
		s.consume(ack) // for the metric
		s.onBreak = func() { s.crash(func(rt *settle.Runtime) { rt.Add(loop(s.err)) }) }
		s.onRepair = func() { s.serve(loop(s.err)) }
	}},
	{name: "a custom service fails", kind: symptom.Service, evidence: "bank is down", setUp: func(s *site) {
		s.serve(loop(s.err))
	}},
	{name: "a custom service hangs", kind: symptom.Service, evidence: "hangs", setUp: func(s *site) {
		s.serve(loop(func() error {
			s.block()
			return nil
		}))
	}},
	{name: "the relay cannot publish", kind: symptom.Service, evidence: "bank is down", setUp: func(s *site) {
		s.broker.FailPublish = func(string, settle.Message) error { return s.err() }
		s.relay()
	}},
	{name: "one outbox record is stuck", kind: symptom.Service, evidence: "is not being sent", setUp: func(s *site) {
		box := s.relay()
		require.NoError(s.t, box.Publisher().Publish(s.t.Context(), settle.Message{Key: "a", Delay: 70 * time.Second}))
		s.reject("UPDATE ON events_relay WHEN OLD.msg_key = 'a'")
	}},
	{name: "the outbox has a dead letter", kind: symptom.Service, evidence: "dead letters", setUp: func(s *site) {
		s.broker.FailPublish = func(_ string, m settle.Message) error { return s.refusal(m.Type == "charge") }
		box := s.relay()
		s.onBreak = func() { require.NoError(s.t, box.Publisher().Publish(s.t.Context(), charge)) }
		s.onRepair = func() {
			_, err := box.Redrive(s.t.Context())
			require.NoError(s.t, err)
		}
	}},
	{name: "a schedule cannot enqueue", kind: symptom.Service, evidence: "bank is down", setUp: func(s *site) {
		s.schedule(func() {})
		s.reject("INSERT ON jobs")
	}},
	{name: "a schedule hangs", kind: symptom.Service, evidence: "digest", setUp: func(s *site) {
		s.schedule(s.block)
	}},
	{name: "a batch is never closed", kind: symptom.Batch, evidence: "open", setUp: func(s *site) {
		batches := batch.New(s.useTable(false), batch.Options{Every: 10 * time.Second})
		require.NoError(s.t, batches.CreateTable(s.t.Context()))
		s.serve(batches)
		b, err := batches.Create(s.t.Context())
		require.NoError(s.t, err)
		s.onRepair = func() { require.NoError(s.t, b.Close(s.t.Context())) }
	}},
	{name: "retention fails", kind: symptom.Service, evidence: "no such table", setUp: func(s *site) {
		s.serve(s.useTable(false).Retention(sqlq.Retention{KeepProcessed: time.Minute}))
		s.onBreak = func() { s.exec("ALTER TABLE jobs RENAME TO gone") }
		s.onRepair = func() { s.exec("ALTER TABLE gone RENAME TO jobs") }
	}},
	{name: "the inbox cannot delete old ids", kind: symptom.Service, evidence: "bank is down", setUp: func(s *site) {
		marks := inbox.New(s.db, inbox.Options{Table: "marks", Consumer: "billing", Keep: 30 * time.Second})
		require.NoError(s.t, marks.CreateTable(s.t.Context()))
		s.options.Timeout = time.Second
		s.start(func(rt *settle.Runtime) {
			marks.Handle(rt, s.queue, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() }, s.options)
		})
		s.traffic("email")
		s.reject("DELETE ON marks")
	}},
}

var healthy = []drill{
	{name: "long jobs within their timeout have a backlog", setUp: func(s *site) {
		s.options.Timeout = time.Hour
		s.consume(s.takes(6 * time.Minute))
		s.publish(100, charge)
	}},
	{name: "long jobs within LongestRun have a backlog", setUp: func(s *site) {
		s.options.Attention.LongestRun = time.Hour
		s.consume(s.takes(6 * time.Minute))
		s.publish(100, charge)
	}},
	{name: "a long job without a timeout runs among short ones", setUp: func(s *site) {
		s.consume(onKey("a", s.takes(time.Hour)))
		s.traffic("email")
		s.publish(1, settle.Message{Type: "export", Key: "a"})
	}},
	{name: "a key waits for a long job in another process", setUp: func(s *site) {
		s.useTable(true)
		s.options.Timeout = time.Hour
		s.consume(s.takes(6 * time.Minute))
		s.consume(s.takes(6 * time.Minute))
		s.publish(3, settle.Message{Key: "a"})
	}},
	{name: "an import drains", setUp: func(s *site) {
		s.consume(s.takes(time.Second))
		s.advance(4 * time.Minute)
		s.publish(5000, charge)
	}},
	{name: "an import with one key drains", setUp: func(s *site) {
		s.useTable(true)
		s.consume(s.takes(5 * time.Second))
		s.publish(200, settle.Message{Key: "a"})
	}},
	{name: "a backlog grows under a local rate limit", setUp: func(s *site) {
		s.options.Rate.PerSecond = 1.0 / 300
		s.consume(ack)
		s.traffic("email")
	}},
	{name: "a backlog grows under a shared rate limit", needsControl: true, setUp: func(s *site) {
		s.limit(control.Limit{Rate: 1.0 / 400})
		s.consume(ack)
		s.traffic("email")
	}},
	{name: "a campaign drains under a shared rate limit", needsControl: true, setUp: func(s *site) {
		s.limit(control.Limit{Rate: 1.0 / 400})
		s.consume(ack)
		s.publish(100, charge)
	}},
	{name: "one type waits for its limit", needsControl: true, setUp: func(s *site) {
		s.useTable(false)
		s.limit(control.Limit{By: control.ByType, Key: "charge", Rate: .05})
		s.consume(ack)
		s.traffic("charge", "email")
	}},
	{name: "steps sleep briefly and often", setUp: func(s *site) {
		s.useTable(false)
		router := job.NewRouter()
		remind.Work(router, func(ctx context.Context, _ int, _ *settle.Delivery) error {
			for i := range 20 {
				if err := job.Sleep(ctx, fmt.Sprint("wait ", i), time.Minute); err != nil {
					return err
				}
			}
			return nil
		})
		s.consume(router.Handler())
		s.publish(4, settle.Message{Type: "remind", Body: []byte("1")})
	}},
	{name: "many jobs poll while others of their type complete", setUp: func(s *site) {
		s.consume(onKey("a", returns(settle.Snooze(30*time.Second))))
		s.publish(20, settle.Message{Type: "charge", Key: "a"})
		s.every(time.Minute, func() { s.publish(1, charge) })
	}},
	{name: "another process has the only permit", needsControl: true, setUp: func(s *site) {
		s.limit(control.Limit{Concurrency: 1})
		s.options.Timeout = time.Hour
		s.consume(s.takes(6 * time.Minute))
		s.consume(s.takes(6 * time.Minute))
		s.publish(100, charge)
	}},
	{name: "jobs are scheduled for later", setUp: func(s *site) {
		s.consume(ack)
		s.every(time.Second, func() { s.publish(1, settle.Message{Delay: time.Hour}) })
	}},
	{name: "steps sleep", setUp: func(s *site) {
		s.useTable(false)
		router := job.NewRouter()
		remind.Work(router, func(ctx context.Context, _ int, _ *settle.Delivery) error { return job.Sleep(ctx, "wait", time.Hour) })
		s.consume(router.Handler())
		s.every(20*time.Second, func() { s.publish(1, settle.Message{Type: "remind", Body: []byte("1")}) })
	}},
	{name: "a job polls with snoozes", setUp: func(s *site) {
		s.consume(returns(settle.Snooze(5 * time.Second)))
		s.publish(1, charge)
	}},
	{name: "some attempts fail", setUp: func(s *site) {
		s.consume(failsEvery(5))
		s.traffic("charge", "email")
	}},
	{name: "a dependency fails for a minute", setUp: func(s *site) {
		s.broken.Store(true)
		time.AfterFunc(time.Minute, func() { s.broken.Store(false) })
		s.consume(s.faulty(fail))
		s.serve(loop(s.err))
		s.traffic("charge", "email")
	}},
	{name: "a filter drops every message", setUp: func(s *site) {
		s.consume(returns(settle.Drop(nil)))
		s.traffic("charge", "email")
	}},
	{name: "a relay and a schedule work", setUp: func(s *site) {
		s.relay()
		s.schedule(func() {})
	}},
	{name: "a failing queue is exempt", setUp: func(s *site) {
		s.options.Attention.Disabled = true
		s.options.MaxAttempts = 5
		s.consume(fail)
		s.traffic("charge", "email")
	}},
	{name: "a runtime allows more time", setUp: func(s *site) {
		s.broken.Store(true)
		s.start(func(rt *settle.Runtime) {
			rt.Attention.After = time.Hour
			rt.Handle(s.queue, fail, s.options)
			rt.Add(loop(s.err))
		})
		s.traffic("charge", "email")
	}},
}

func TestDrills_IncidentIsReportedAndClears(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, d := range incidents {
		onSites(t, d.name, d.needsControl, func(t *testing.T, s *site) {
			d.setUp(s)
			s.advance(time.Minute)
			require.Empty(t, s.attention(), "before the incident")

			s.broken.Store(true)
			s.onBreak()
			s.advance(5 * time.Minute)
			expected := func(a control.Attention) bool { return a.Kind == d.kind }
			all := s.attention()
			at := slices.IndexFunc(all, expected)
			require.NotEqual(t, -1, at, "listed: %+v", all)
			assert.Contains(t, all[at].Text+all[at].Err, d.evidence)
			if s.ctl != nil {
				assert.Contains(t, s.page(), all[at].Text)
			}
			assert.Contains(t, s.metric(), triage.Problem{Kind: d.kind, Queue: all[at].Queue, Name: all[at].Name, Severity: all[at].Severity})
			kind := "kind=" + string(d.kind)
			lines := s.logged("needs attention", kind)
			assert.Equal(t, d.unlogged, len(lines) == 0)
			assert.LessOrEqual(t, len(lines), len(s.runtimes)*len(all), "the log is rate-limited")

			s.broken.Store(false)
			s.onRepair()
			patience := 8
			if d.backsOff {
				patience = 25
			}
			for minutes := 0; slices.ContainsFunc(s.attention(), expected); minutes++ {
				require.Less(t, minutes, patience, "still listed: %+v", s.attention())
				s.advance(time.Minute)
			}
			assert.Equal(t, d.unlogged, len(s.logged("symptom ended", kind)) == 0)
		})
	}
}

func TestDrills_HealthySystemStaysQuiet(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, d := range healthy {
		onSites(t, d.name, d.needsControl, func(t *testing.T, s *site) {
			d.setUp(s)
			for range 16 {
				s.advance(30 * time.Second)
				require.Empty(t, s.attention())
			}
			assert.Empty(t, s.logged("needs attention", ""))
		})
	}
}

func TestFailingType_StaysListedDuringALongBackoff(t *testing.T) {
	t.Parallel()
	onSites(t, "broker", false, func(t *testing.T, s *site) {
		s.consume(returns(settle.RetryAfter(4*time.Hour, errBank)))
		s.broker.Queue("jobs").PublishAttempt(15, settle.Message{ID: "7", Type: "charge"})
		s.advance(16 * time.Minute)
		all := s.attention()
		require.Len(t, all, 1)
		assert.Equal(t, []string{"jobs", "charge", "7"}, []string{all[0].Queue, all[0].Name, all[0].MessageID})
		assert.Len(t, s.logged("needs attention", "bank is down"), 3)
	})
}

func TestReports_FailingWritesAreASymptom(t *testing.T) {
	t.Parallel()
	onSites(t, "broker", true, func(t *testing.T, s *site) {
		rt := s.consume(ack)
		s.reject("UPDATE ON settle_control")
		s.onBreak()
		s.advance(5 * time.Minute)
		assert.Len(t, s.logged("needs attention", "reports cannot be written"), 1)
		assert.Contains(t, s.page(), "No live worker")
		s.onRepair()
		s.advance(time.Minute)
		assert.Empty(t, rt.Symptoms())
		assert.Empty(t, s.attention())
	})
}

func TestExemption_OutlastsItsWorkersUntilItIsRemoved(t *testing.T) {
	t.Parallel()
	onSites(t, "broker", true, func(t *testing.T, s *site) {
		for _, exempt := range []bool{true, false} {
			s.options.Attention.Disabled = exempt
			require.NoError(t, s.consume(ack).Shutdown(t.Context()))
			s.exec("DELETE FROM settle_control WHERE parent = 'workers'")
			fleet, err := s.ctl.Fleet(t.Context(), control.FleetOptions{Depths: map[string]settle.Depth{"jobs": {Ready: new(1)}}})
			require.NoError(t, err)
			assert.Equal(t, exempt, len(fleet.Attention) == 0)
		}
	})
}

func TestAssess_JudgesOneReading(t *testing.T) {
	fleet := control.Assess(control.FleetOptions{
		Depths: map[string]settle.Depth{
			"abandoned": {Ready: new(1)},
			"consumed":  {Ready: new(1)},
			"draining":  {Ready: new(1), InWork: new(1), Age: new(time.Hour)},
			"fresh":     {Ready: new(1), InWork: new(0), Age: new(time.Second)},
			"old":       {Ready: new(1), InWork: new(0), Age: new(time.Hour)},
			"unknown":   {},
		},
		Consumers: map[string]int{"abandoned": 0, "consumed": 1},
	})
	kinds := make(map[string]settle.SymptomKind)
	for _, a := range fleet.Attention {
		kinds[a.Queue] = a.Kind
	}
	assert.Equal(t, map[string]settle.SymptomKind{"abandoned": symptom.NoWorkers, "old": symptom.Stalled}, kinds)
}

func TestAttention_InvalidValuesFailTheStart(t *testing.T) {
	rt := &settle.Runtime{Attention: settle.Attention{After: -time.Second}}
	rt.Handle(newSite(t, false).queue, ack, settle.Options{Attention: settle.Attention{FailureRate: 50}})
	err := rt.Run(t.Context())
	assert.ErrorContains(t, err, "-1s is negative")
	assert.ErrorContains(t, err, "FailureRate 50")
}

func TestGrowing_WaitsAfterAGapInTheHistory(t *testing.T) {
	t.Parallel()
	onSites(t, "broker", true, func(t *testing.T, s *site) {
		require.NoError(t, s.consume(ack).Shutdown(t.Context()))
		s.advance(4 * time.Minute)
		s.publish(500, charge)
		s.consume(s.takes(time.Minute))
		assert.Empty(t, s.attention())
	})
}

func TestSeverity_OfReportsFromOtherReleases(t *testing.T) {
	fleet := control.Assess(control.FleetOptions{Attention: []control.Attention{
		{Kind: "future"},
		{Kind: "future", Name: "stated", Severity: settle.SeverityWarning},
		{Kind: symptom.Hung},
		{Kind: symptom.Batch, Severity: "future"},
	}})
	var got []settle.Severity
	for _, a := range fleet.Attention {
		got = append(got, a.Severity)
	}
	assert.Equal(t, []settle.Severity{settle.SeverityUrgent, settle.SeverityWarning, settle.SeverityUrgent, settle.SeverityWarning}, got)
}

func TestMetric_ReplicasShareOneSurvey(t *testing.T) {
	t.Parallel()
	onSites(t, "table", true, func(t *testing.T, s *site) {
		table := &countedTable{Queue: s.useTable(false)}
		s.queue = table
		s.publish(1, settle.Message{To: "typo"})
		for i := range 20 {
			own := s.db.Queue(sqlq.Jobs("other", fmt.Sprint("tenant", i)))
			require.NoError(t, own.CreateTable(t.Context()))
			s.consume(ack).Add(own.Retention(sqlq.Retention{KeepProcessed: time.Hour}))
		}
		want := triage.Problem{Kind: symptom.NoWorkers, Queue: "jobs/typo", Severity: settle.SeverityWarning}
		assert.Equal(t, slices.Repeat([]triage.Problem{want}, 20), s.metric())
		assert.EqualValues(t, 1, table.surveys.Load())

		s.reject("UPDATE ON settle_control WHEN OLD.parent = 'problems'")
		s.onBreak()
		s.advance(20 * time.Second)
		assert.Len(t, s.metric(), 20, "a process that cannot share the list builds its own")
	})
}

type countedTable struct {
	*sqlite.Queue
	surveys atomic.Int64
}

func (q *countedTable) Queues(ctx context.Context) ([]sqlq.TableQueue, error) {
	q.surveys.Add(1)
	return q.Queue.Queues(ctx)
}

// slowDepth is a queue whose depth query times out during the incident.
type slowDepth struct {
	*settlemem.Queue
	site *site
}

func (q slowDepth) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	if q.site.broken.Load() {
		<-ctx.Done()
		return settle.Depth{}, ctx.Err()
	}
	return q.Queue.Depth(ctx, deadLetter)
}

var remind = job.Define[int]("remind")

// onKey passes the messages of one key to h, and acknowledges the others.
func onKey(key string, h settle.Handler) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if d.Key == key {
			return h(ctx, d)
		}
		return settle.Ack()
	}
}

func failsEvery(n int64) settle.Handler {
	var calls atomic.Int64
	return func(context.Context, *settle.Delivery) settle.Outcome {
		if calls.Add(1)%n == 0 {
			return settle.Retry(errBank)
		}
		return settle.Ack()
	}
}

// schedule runs a scheduler that calls build for each message.
func (s *site) schedule(build func()) {
	scheduler := &schedule.Scheduler{DB: s.db, Entries: []schedule.Entry{{
		Name: "digest", When: schedule.Every(30 * time.Second), To: s.useTable(false),
		Message: func(time.Time) settle.Message {
			build()
			return settle.Message{}
		},
	}}}
	require.NoError(s.t, scheduler.CreateTable(s.t.Context()))
	s.serve(scheduler)
}
