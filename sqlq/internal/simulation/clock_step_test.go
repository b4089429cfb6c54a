package simulation

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

func (s *clockSite) setLimit(l control.Limit) {
	require.NoError(s.t, s.client.Control.SetLimit(s.t.Context(), control.NameOf(s.queue), l))
	time.Sleep(time.Second)
}

// Two processes compete for the tokens, so one of them holds a turn when the clock steps.
func TestClockStep_KeepsTheRate(t *testing.T) {
	const rate, seconds = 10, 3
	keepsRate := func(s *clockSite) {
		s.enqueue(rate*(seconds+1), task{Name: "job"}, job.Key("acme"))
		before := s.started("job")
		time.Sleep(seconds * time.Second)
		assert.InDelta(s.t, rate*seconds, s.started("job")-before, rate)
	}
	for name, by := range map[string]control.By{"queue": control.ByQueue, "type": control.ByType, "key": control.ByKey} {
		t.Run(name, clockTrial{
			before: func(s *clockSite) {
				s.start()
				s.setLimit(control.Limit{By: by, Rate: rate})
				keepsRate(s)
			},
			after:     keepsRate,
			corrected: keepsRate,
		}.run)
	}
}

func TestClockStep_KeepsTheRateOfABacklog(t *testing.T) {
	const rate = 50
	clockTrial{
		before: func(s *clockSite) {
			s.setLimit(control.Limit{Rate: rate})
			s.enqueue(4*rate, task{Name: "job"}, job.Delay(time.Minute))
			s.ageJobs()
			time.Sleep(time.Second)
		},
		after: func(s *clockSite) {
			before := s.started("job")
			time.Sleep(time.Second)
			assert.InDelta(s.t, rate, s.started("job")-before, rate/2)
		},
	}.run(t)
}

func TestClockStep_FreesWhatACrashedProcessHeld(t *testing.T) {
	clockTrial{
		before: func(s *clockSite) {
			s.setLimit(control.Limit{By: control.ByKey, Concurrency: 1})
			s.enqueue(1, task{Name: "held", Lasts: time.Hour}, job.Key("acme"))
			s.expect(time.Second, "held", 1)
			if s.kind != sqltest.SQLite {
				s.crash()
			}
		},
		after: func(s *clockSite) {
			s.enqueue(1, task{Name: "next"}, job.Key("acme"), job.Priority(1))
			s.replaceProcess()
			s.expect(30*time.Second, "next", 1)
			s.expect(0, "held", s.either(1, 2)) // its lease follows the clock

			fleet, err := s.client.Control.Fleet(s.t.Context(), control.FleetOptions{})
			require.NoError(s.t, err)
			live := 0
			for _, w := range fleet.Workers {
				if w.State == control.WorkerLive {
					live++
				}
			}
			assert.Equal(s.t, 1, live, "live workers")
		},
		corrected: func(s *clockSite) { s.expect(2*time.Second, "held", 2) },
	}.run(t)
}

// A step forward ends the leases, so it may repeat a running job.
func TestClockStep_LetsRunningJobsFinish(t *testing.T) {
	clockTrial{
		needsServer: true,
		before: func(s *clockSite) {
			s.start()
			s.setLimit(control.Limit{Concurrency: 1})
			s.enqueue(1, task{Name: "long", Lasts: 25 * time.Second})
			s.expect(time.Second, "long", 1)
		},
		after: func(s *clockSite) {
			s.enqueue(1, task{Name: "next"})
			if s.back {
				s.expect(20*time.Second, "next", 0)
			}
			waitUntilEmpty(s.t, s.queue, time.Second)
			assert.Equal(s.t, 1, s.started("next"))
			assert.LessOrEqual(s.t, s.started("long"), s.either(1, 2))
			assert.Zero(s.t, s.rows("jobs WHERE final_state <> 'succeeded'"))
		},
	}.run(t)
}

func TestClockStep_MovesDelaysAndStartsNewJobs(t *testing.T) {
	clockTrial{
		before: func(s *clockSite) {
			s.enqueue(1, task{Name: "delayed"}, job.Delay(30*time.Minute))
			s.enqueue(1, task{Name: "soon"}, job.Delay(4*time.Second))
			s.enqueue(10, task{Name: "old"})
			s.expect(time.Second, "old", 10)
		},
		after: func(s *clockSite) {
			s.enqueue(10, task{Name: "new"})
			s.expect(time.Second, "new", 10)
			s.expect(5*time.Second, "soon", s.either(0, 1))
			s.expect(0, "delayed", s.either(0, 1))
		},
		corrected: func(s *clockSite) {
			s.enqueue(10, task{Name: "new"})
			s.expect(time.Second, "new", 20)
			s.expect(0, "soon", 1)
		},
	}.run(t)
}

// After a step back, the new job overtakes the one that is no longer due.
func TestClockStep_StartsNewJobsOfAFIFOKey(t *testing.T) {
	table := sqlq.Standard("jobs", "")
	table.Key = "msg_key"
	table.FIFO = true
	clockTrial{
		config: app.Config{Table: table},
		before: func(s *clockSite) {
			require.NoError(s.t, s.client.Control.Pause(s.t.Context(), control.NameOf(s.queue)))
			time.Sleep(time.Second)
			s.enqueue(1, task{Name: "old"}, job.Key("acme"))
		},
		after: func(s *clockSite) {
			require.NoError(s.t, s.client.Control.Resume(s.t.Context(), control.NameOf(s.queue)))
			s.enqueue(1, task{Name: "new"}, job.Key("acme"))
			s.expect(3*time.Second, "new", 1)
			s.expect(0, "old", s.either(0, 1))
		},
		corrected: func(s *clockSite) { s.expect(2*time.Second, "old", 1) },
	}.run(t)
}

func TestClockStep_KeepsAQueueFair(t *testing.T) {
	servesBoth := func(s *clockSite) {
		s.enqueue(120, task{Name: "import", Lasts: 500 * time.Millisecond}, job.Key("acme"))
		time.Sleep(time.Second)
		want := s.started("single") + 1
		s.enqueue(1, task{Name: "single"}, job.Key("other"))
		s.expect(8*time.Second, "single", want)
	}
	clockTrial{options: []app.Option{app.FairBy(control.ByKey)}, before: servesBoth, after: servesBoth}.run(t)
}

func TestClockStep_SkipsAKeyAtItsLimit(t *testing.T) {
	servesOthers := func(s *clockSite) {
		s.enqueue(20, task{Name: "limited", Lasts: time.Second}, job.Key("acme"))
		time.Sleep(2 * time.Second)
		limited := s.started("limited")
		want := s.started("single") + 1
		s.enqueue(1, task{Name: "single"}, job.Key("other"))
		s.expect(2*time.Second, "single", want)
		if s.kind != sqltest.SQLite { // the permit of its earlier process must expire first
			assert.Greater(s.t, s.started("limited"), limited)
		}
	}
	clockTrial{
		before: func(s *clockSite) {
			s.setLimit(control.Limit{By: control.ByKey, Concurrency: 1})
			servesOthers(s)
		},
		after: servesOthers,
	}.run(t)
}

func TestClockStep_MovesTheEndOfAPause(t *testing.T) {
	clockTrial{
		before: func(s *clockSite) {
			require.NoError(s.t, s.client.Control.PauseUntil(s.t.Context(), control.NameOf(s.queue), time.Now().Add(5*time.Second)))
			time.Sleep(time.Second)
		},
		after: func(s *clockSite) {
			s.enqueue(1, task{Name: "job"})
			s.expect(6*time.Second, "job", s.either(0, 1))
			require.NoError(s.t, s.client.Control.Resume(s.t.Context(), control.NameOf(s.queue)))
			s.expect(2*time.Second, "job", 1)
		},
	}.run(t)
}

func TestClockStep_RevivesNoPause(t *testing.T) {
	clockTrial{
		before: func(s *clockSite) {
			require.NoError(s.t, s.client.Control.PauseUntil(s.t.Context(), control.NameOf(s.queue), time.Now().Add(2*time.Second)))
			time.Sleep(5 * time.Second)
		},
		after: func(s *clockSite) {
			s.enqueue(1, task{Name: "job"})
			s.expect(2*time.Second, "job", 1)
		},
	}.run(t)
}

// After a step back, the schedule waits for the instants that it has not published, and says so.
func TestClockStep_RepeatsNoInstantOfASchedule(t *testing.T) {
	const every = 10 * time.Second
	clockTrial{
		setUp: func(s *clockSite, a *testApp) {
			message := namedJob.Periodic(func(at time.Time) task {
				s.count(at.String())
				assert.Equal(s.t, 1, s.started(at.String()), "runs of %v", at)
				return task{Name: "run"}
			})
			entry := schedule.Entry{Name: "digest", When: schedule.Every(every), To: a.EnqueueOnly(queueName), Message: message, RunOnStart: true}
			require.NoError(s.t, a.Scheduler.Add(entry))
		},
		before: func(s *clockSite) { s.expect(every+2*time.Second, "run", 2) },
		after: func(s *clockSite) {
			time.Sleep(4 * every)
			assert.NoError(s.t, s.app.Runtime.Ready())
			if s.back {
				assert.Contains(s.t, fmt.Sprint(s.app.Runtime.Symptoms()), "is in the future")
			} else {
				assert.InDelta(s.t, 7, s.started("run"), 1)
			}
		},
		corrected: func(s *clockSite) {
			if s.back {
				before := s.started("run")
				time.Sleep(2 * every)
				assert.Greater(s.t, s.started("run"), before+1)
			}
		},
	}.run(t)
}

func TestClockStep_MovesTheEndOfAUniqueWindow(t *testing.T) {
	once := job.UniqueFor("digest", 10*time.Minute)
	clockTrial{
		before: func(s *clockSite) {
			s.enqueue(2, task{Name: "job"}, once)
			s.expect(time.Second, "job", 1)
		},
		after: func(s *clockSite) {
			s.enqueue(2, task{Name: "job"}, once)
			s.expect(time.Second, "job", s.either(1, 2))
		},
	}.run(t)
}

// The database's clock sets the deadline, and the consumer's checks it. On SQLite, they are the same.
func TestClockStep_DoesNotExpireNewJobs(t *testing.T) {
	clockTrial{
		before: func(*clockSite) {},
		after: func(s *clockSite) {
			s.enqueue(1, task{Name: "short"}, job.Expires(time.Minute))
			s.enqueue(1, task{Name: "long"}, job.Expires(2*time.Hour))
			s.expect(time.Second, "long", 1)
			s.expect(time.Second, "short", 1)
		},
	}.run(t)
}

func TestClockStep_KeepsRetentionRunning(t *testing.T) {
	clockTrial{
		config: app.Config{KeepCompleted: 10 * time.Second},
		before: func(s *clockSite) {
			s.enqueue(1, task{Name: "job"})
			s.expect(time.Second, "job", 1)
		},
		after: func(s *clockSite) {
			s.enqueue(1, task{Name: "job"})
			s.expect(80*time.Second, "job", 2)
			assert.Equal(s.t, s.either(1, 0), s.rows("jobs"))
		},
	}.run(t)
}

func TestClockStep_FinishesBatches(t *testing.T) {
	clockTrial{
		setUp: func(_ *clockSite, a *testApp) { a.Batches(a.EnqueueOnly(queueName)) },
		before: func(s *clockSite) {
			b, err := s.client.Batches(s.queue).Create(s.t.Context(), batch.OnFinish(namedJob, task{Name: "done"}))
			require.NoError(s.t, err)
			_, err = namedJob.Enqueue(s.t.Context(), b, task{Name: "member"})
			require.NoError(s.t, err)
			s.expect(time.Second, "member", 1)
		},
		after: func(s *clockSite) {
			b := s.client.Batches(s.queue).Batch(sqltest.One[string](s.t, s.db.Database(), "SELECT id FROM jobs_batches"))
			_, err := namedJob.Enqueue(s.t.Context(), b, task{Name: "member", Lasts: time.Second})
			require.NoError(s.t, err)
			require.NoError(s.t, b.Close(s.t.Context()))
			s.expect(10*time.Second, "done", 1)
		},
	}.run(t)
}

// countingPublisher counts its messages as starts of their bodies.
type countingPublisher struct{ *clockSite }

func (p countingPublisher) Publish(_ context.Context, msgs ...settle.Message) error {
	for _, m := range msgs {
		p.count(string(m.Body))
	}
	return nil
}

func TestClockStep_KeepsAnOutboxSending(t *testing.T) {
	box := func(db engineDB) *outbox.Box { return outbox.New(db, outbox.Standard("outbox"), outbox.Options{}) }
	sends := func(s *clockSite) {
		want := s.started("record") + 1
		require.NoError(s.t, box(s.db).Publisher().Publish(s.t.Context(), settle.Message{To: "orders", Key: "acme", Body: []byte("record")}))
		s.expect(2*time.Second, "record", want)
	}
	clockTrial{
		setUp: func(s *clockSite, a *testApp) {
			require.NoError(s.t, box(s.db).CreateTable(s.t.Context()))
			a.Runtime.Add(&outbox.Relay{Box: box(s.db), Publisher: countingPublisher{s}, Done: outbox.OnConfirm})
		},
		before: sends, after: sends, corrected: sends,
	}.run(t)
}

// inboxDB is the database of an inbox that has no handler.
type inboxDB struct {
	inbox.DB[any]
	db engineDB
}

func (d inboxDB) Database() *engine.Database { return d.db.Database() }

func TestClockStep_MovesTheAgeOfInboxIDs(t *testing.T) {
	box := func(s *clockSite) *inbox.Box[any] {
		return inbox.New[any](inboxDB{db: s.db}, inbox.Options{Consumer: "billing"})
	}
	isFirst := func(s *clockSite, id string) (first bool) {
		db := s.db.Database()
		require.NoError(s.t, db.Commit(s.t.Context(), func(tx engine.Execer) (err error) {
			first, err = box(s).MarkIn(s.t.Context(), tx, &settle.Delivery{ID: id})
			return err
		}))
		return first
	}
	clockTrial{
		before: func(s *clockSite) {
			require.NoError(s.t, box(s).CreateTable(s.t.Context()))
			assert.True(s.t, isFirst(s, "old"))
		},
		after: func(s *clockSite) {
			assert.False(s.t, isFirst(s, "old"))
			assert.True(s.t, isFirst(s, "new"))
			purged, err := box(s).Purge(s.t.Context(), 30*time.Minute)
			require.NoError(s.t, err)
			assert.EqualValues(s.t, s.either(0, 1), purged)
		},
	}.run(t)
}
