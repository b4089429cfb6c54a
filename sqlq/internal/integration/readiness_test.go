package integration_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

type testApp = app.App[*engine.Queue]

// switchedPublisher fails with its current error.
type switchedPublisher struct{ err atomic.Pointer[error] }

func (p *switchedPublisher) Publish(context.Context, ...settle.Message) error {
	if err := p.err.Load(); err != nil {
		return *err
	}
	return nil
}

func (s *site) newOutbox() *outbox.Box {
	box := outbox.New(s, outbox.Standard("outbox"), outbox.Options{})
	require.NoError(s.t, box.CreateTable(s.t.Context()))
	return box
}

func (s *site) record(box *outbox.Box, to string, n int) {
	require.NoError(s.t, box.Publisher().Publish(s.t.Context(), slices.Repeat([]settle.Message{{To: to}}, n)...))
}

func (s *site) addRelay(a *testApp, p settle.Publisher) *outbox.Box {
	box := s.newOutbox()
	a.Runtime.Add(&outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
	return box
}

func (s *site) addSchedule(a *testApp, message func(time.Time) settle.Message) {
	entry := schedule.Entry{Name: "digest", When: schedule.Every(5 * time.Second), To: a.EnqueueOnly("digests"), Message: message, RunOnStart: true}
	require.NoError(s.t, a.Scheduler.Add(entry))
}

// addLimitedQueue consumes a broker's queue with a shared limit.
func (s *site) addLimitedQueue(a *testApp) *settlemem.Queue {
	q := (&settlemem.Broker{Delay: settle.DelayBySource}).Queue("orders")
	a.Consume(q, 1, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
	require.NoError(s.t, a.Control.SetLimit(s.t.Context(), "orders", control.Limit{Concurrency: 1}))
	return q
}

func (s *site) closeBatch(a *testApp) {
	b, err := batch.New(a.EnqueueOnly("emails"), batch.Options{}).Create(s.t.Context(), batch.OnFinish(emailJob, "done"))
	require.NoError(s.t, err)
	require.NoError(s.t, b.Close(s.t.Context()))
}

// The data is there before the app starts, as it is for a replica that restarts.
func TestReady_IgnoresBadData(t *testing.T) {
	services.Extended(t)
	const rejected = "rejected by the test"
	consumeJobs := func(s *site, a *testApp, n int, outcome settle.Outcome) {
		q := a.EnqueueOnly("emails")
		require.NoError(s.t, q.Publish(s.t.Context(), make([]settle.Message, n)...))
		a.Consume(q, 4, func(context.Context, *settle.Delivery) settle.Outcome { return outcome })
	}
	rejectedRecords := func(err error) func(*site, *testApp) {
		return func(s *site, a *testApp) {
			p := new(switchedPublisher)
			p.err.Store(&err)
			s.record(s.addRelay(a, p), "nowhere", 3)
		}
	}
	for name, c := range map[string]struct {
		prepare func(*site, *testApp)
		want    string
	}{
		"unreadable batch": {func(s *site, a *testApp) {
			s.closeBatch(a)
			s.exec("UPDATE jobs_batches SET completions = 'garbage'")
		}, "reading its completion jobs"},
		"rejected completion job": {func(s *site, a *testApp) {
			s.closeBatch(a)
			s.reject("INSERT", "jobs", "1")
		}, rejected},
		"rejected cancellation of a batch": {func(s *site, a *testApp) {
			b, err := batch.New(a.EnqueueOnly("emails"), batch.Options{}).Create(s.t.Context())
			require.NoError(s.t, err)
			require.NoError(s.t, b.Publish(s.t.Context(), settle.Message{}))
			s.exec("UPDATE jobs_batches SET state = '%s'", batch.Cancelling)
			s.reject("UPDATE", "jobs", "1")
		}, rejected},
		"panicking schedule": {func(s *site, a *testApp) {
			s.addSchedule(a, func(time.Time) settle.Message { panic("a bug") })
		}, "a bug"},
		"invalid scheduled message": {func(s *site, a *testApp) {
			s.addSchedule(a, func(time.Time) settle.Message { return settle.Message{Headers: settle.Headers{"a": make(chan int)}} })
		}, `entry "digest"`},
		"rejected scheduled job": {func(s *site, a *testApp) {
			s.addSchedule(a, emailJob.Periodic(nil))
			s.reject("INSERT", "jobs", "NEW.queue = 'digests'")
		}, rejected},
		"invalid schedule row": {func(s *site, a *testApp) {
			earlier := s.newApp(app.Config{})
			s.addSchedule(earlier, emailJob.Periodic(nil))
			s.run(earlier)()
			s.exec("UPDATE schedules SET last_at = 'garbage'")
			s.addSchedule(a, emailJob.Periodic(nil))
		}, "invalid last_at"},
		"invalid limit row": {func(s *site, a *testApp) {
			s.addLimitedQueue(a)
			s.exec("UPDATE settle_control SET state = 'garbage'")
		}, "invalid state"},
		"rejected usage of a limit": {func(s *site, a *testApp) {
			require.NoError(s.t, s.addLimitedQueue(a).Publish(s.t.Context(), settle.Message{}))
			s.reject("INSERT", "settle_control", "length(NEW.parent) = 32")
		}, rejected},
		"rejected worker report": {func(s *site, a *testApp) {
			s.reject("INSERT", "settle_control", "1")
		}, "Worker reports cannot be written"},
		"unroutable records":       {rejectedRecords(settle.ErrUnroutable), settle.ErrUnroutable.Error()},
		"records for a full queue": {rejectedRecords(errors.New("the queue is full")), "the queue is full"},
		"rejected claims": {func(s *site, a *testApp) {
			consumeJobs(s, a, 40, settle.Ack())
			s.reject("UPDATE", "jobs", "1")
		}, rejected},
		"rejected acks": {func(s *site, a *testApp) {
			consumeJobs(s, a, 40, settle.Ack())
			s.reject("UPDATE", "jobs", "NEW.processed_at IS NOT NULL")
		}, rejected},
		"rejected dead letters": {func(s *site, a *testApp) {
			consumeJobs(s, a, 40, settle.DeadLetter(assert.AnError))
			s.reject("UPDATE", "jobs", "NEW.queue <> OLD.queue")
		}, rejected},
		"unreadable jobs": {func(s *site, a *testApp) {
			a.Queue("emails", 1)
			for range 40 {
				_, err := emailJob.Enqueue(s.t.Context(), a.EnqueueOnly("emails"), "a")
				require.NoError(s.t, err)
			}
			s.exec("UPDATE jobs SET headers = 'garbage', payload = 'garbage'")
		}, "unhandled-type"},
	} {
		t.Run(name, func(t *testing.T) {
			onSites(t, onlySQLite, func(t *testing.T, s *site) {
				a := s.newApp(app.Config{})
				c.prepare(s, a)
				s.run(a)
				staysReady(t, a.Runtime, pastGrace, c.want)
			})
		})
	}
}

// The error code is that of a missing table, which usually concerns the whole queue.
func TestReady_IgnoresARowTriggerThatIsBroken(t *testing.T) {
	services.Extended(t)
	onSites(t, []string{sqltest.Postgres}, func(t *testing.T, s *site) {
		a := s.newApp(app.Config{})
		require.NoError(t, a.Queue("emails", 1).Publish(t.Context(), make([]settle.Message, 10)...))
		s.exec("CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM dropped; RETURN NEW; END'")
		s.exec("CREATE TRIGGER audit BEFORE UPDATE ON jobs FOR EACH ROW WHEN (OLD.id <= 10) EXECUTE FUNCTION audit()")
		s.run(a)
		staysReady(t, a.Runtime, pastGrace, "dropped")
	})
}

func TestReady_IgnoresTablesThatFailAfterTheStart(t *testing.T) {
	for table, add := range map[string]func(*site, *testApp){
		"schedules":      func(s *site, a *testApp) { s.addSchedule(a, emailJob.Periodic(nil)) },
		"jobs_batches":   func(*site, *testApp) {},
		"settle_control": func(s *site, a *testApp) { s.addLimitedQueue(a) },
		"outbox_relay":   func(s *site, a *testApp) { s.addRelay(a, new(switchedPublisher)) },
		"jobs": func(_ *site, a *testApp) {
			a.Runtime.Add(a.EnqueueOnly("emails").Retention(sqlq.Retention{KeepProcessed: time.Second}))
		},
	} {
		t.Run(table, func(t *testing.T) {
			onSites(t, onlySQLite, func(t *testing.T, s *site) {
				a := s.newApp(app.Config{})
				add(s, a)
				s.run(a)
				s.exec("ALTER TABLE %s RENAME TO away", table)
				staysReady(t, a.Runtime, 2*pastGrace, table)
			})
		})
	}
}

func TestReady_IgnoresLockedTables(t *testing.T) {
	for _, table := range []string{"schedules", "settle_control"} {
		t.Run(table, func(t *testing.T) {
			onSites(t, onlySQLite, func(t *testing.T, s *site) {
				a := s.newApp(app.Config{})
				s.addSchedule(a, emailJob.Periodic(nil))
				s.addLimitedQueue(a)
				s.run(a)
				s.locked.Store(&table)
				staysReady(t, a.Runtime, 2*pastGrace, "deadline exceeded")
				s.locked.Store(nil)
			})
		})
	}
}

func TestReady_IgnoresRevokedPrivileges(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		url := sqltest.NewDatabase(t, sqltest.Postgres)
		admin := reads.Open(t, sqltest.Postgres, url)
		role := fmt.Sprintf("revoked_%s_%d", sqltest.One[string](t, admin, "SELECT current_schema()::text"), os.Getpid())
		sqltest.Exec(t, admin, "CREATE ROLE "+role)
		t.Cleanup(func() {
			sqltest.Exec(t, admin, fmt.Sprintf("DO $$ BEGIN DROP OWNED BY %s; DROP ROLE %[1]s; END $$", role))
		})
		s := newSite(t, admin, openPostgres(t, url+"&role="+role))
		box := outbox.New(s, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, admin.Migrate(t.Context(), box.Migrations()))
		home := sqltest.One[string](t, admin, "SELECT current_schema()::text")
		s.exec("GRANT USAGE ON SCHEMA %s TO %s", home, role)
		s.exec("GRANT ALL ON ALL TABLES IN SCHEMA %s TO %s", home, role)

		a := s.newApp(app.Config{KeepCompleted: time.Second})
		a.Queue("emails", 1)
		s.addSchedule(a, emailJob.Periodic(nil))
		s.addLimitedQueue(a)
		a.Runtime.Add(&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: new(switchedPublisher)})
		s.run(a)
		s.exec("REVOKE ALL ON schedules, jobs_batches, settle_control, outbox, outbox_relay FROM %s", role)
		staysReady(t, a.Runtime, 2*pastGrace, "permission denied")
		for _, service := range a.Runtime.Services() {
			assert.Error(t, service.Err, service.Source)
		}
	})
}

func TestReady_FailsDuringAnOutage(t *testing.T) {
	services.Extended(t)
	for want, add := range map[string]func(*site, *testApp){
		`group "emails"`:   func(_ *site, a *testApp) { a.Queue("emails", 1) },
		"schedule:":        func(s *site, a *testApp) { s.addSchedule(a, emailJob.Periodic(nil)) },
		"relay":            func(s *site, a *testApp) { s.addRelay(a, new(switchedPublisher)) },
		"control database": func(s *site, a *testApp) { s.addLimitedQueue(a) },
	} {
		t.Run(want, func(t *testing.T) {
			onSites(t, []string{sqltest.Postgres}, func(t *testing.T, s *site) {
				a := s.newApp(app.Config{})
				add(s, a)
				s.run(a)
				s.down.Store(true)
				time.Sleep(2 * pastGrace)
				assert.ErrorContains(t, a.Runtime.Ready(), want)
				s.down.Store(false)
				time.Sleep(pastGrace)
				assert.NoError(t, a.Runtime.Ready())
			})
		})
	}
}

func TestReady_FailsForAPublisherThatIsDownOrNeverWorked(t *testing.T) {
	for name, failure := range map[string]error{
		"outage":   errConnectionRefused,
		"password": &settle.ConfigError{Source: "broker", Setting: "url", Reason: "authentication failed"},
	} {
		t.Run(name, func(t *testing.T) {
			onSites(t, onlySQLite, func(t *testing.T, s *site) {
				a := s.newApp(app.Config{})
				p := new(switchedPublisher)
				p.err.Store(&failure)
				s.record(s.addRelay(a, p), "orders", 3)
				s.run(a)
				time.Sleep(pastGrace)
				assert.ErrorIs(t, a.Runtime.Ready(), failure)
			})
		})
	}
}

func TestReady_FailsForAScheduleThatNeverWorked(t *testing.T) {
	onSites(t, onlySQLite, func(t *testing.T, s *site) {
		a := s.newApp(app.Config{})
		missing := s.Queue(sqlq.Jobs("missing", "digests"))
		require.NoError(t, a.Scheduler.Add(schedule.Entry{Name: "digest", When: schedule.Every(time.Hour), To: missing, Message: emailJob.Periodic(nil), RunOnStart: true}))
		s.run(a)
		assert.ErrorContains(t, a.Runtime.Ready(), "missing")
	})
}

func TestReady_TreatsALateQueueLikeTheOthers(t *testing.T) {
	onSites(t, onlySQLite, func(t *testing.T, s *site) {
		s.addOldJobs("emails", 1)
		s.reference("jobs", "id", 1)
		a := s.newApp(app.Config{})
		s.run(a)
		a.Queue("emails", 1)
		staysReady(t, a.Runtime, pastGrace, s.constraintOf("jobs"))

		a.Runtime.Add(s.Queue(sqlq.Jobs("missing", "emails")).Retention(sqlq.Retention{KeepProcessed: time.Hour}))
		time.Sleep(time.Second)
		assert.ErrorContains(t, a.Runtime.Ready(), "missing", "this service has never worked")
	})
}

func TestControl_ConfinesAnInvalidRowToItsQueue(t *testing.T) {
	onSites(t, onlySQLite, func(t *testing.T, s *site) {
		running := s.newApp(app.Config{})
		running.Queue("emails", 1)
		orders := s.addLimitedQueue(running)
		s.run(running)
		const emails = "parent = 'queues' AND state LIKE '%emails%'"
		id := sqltest.One[string](t, s.admin, "SELECT id FROM settle_control WHERE "+emails)
		s.exec("UPDATE settle_control SET state = 'garbage', revision = 7 WHERE parent = 'queues' AND id = '%s'", id)
		restarted := s.newApp(app.Config{})
		restarted.Queue("emails", 1)
		s.run(restarted)

		require.NoError(t, orders.Publish(t.Context(), settle.Message{}))
		staysReady(t, running.Runtime, pastGrace, "invalid state")
		assert.Zero(t, orders.Len(), "the other queue continues")
		assert.Equal(t, settle.StateOpen, running.Runtime.Status()[0].State)
		assert.Equal(t, settle.StatePaused, restarted.Runtime.Status()[0].State, "the row may have held a pause")

		s.exec("DELETE FROM settle_control WHERE parent = 'queues' AND id = '%s'", id)
		time.Sleep(5 * time.Second)
		assert.Equal(t, settle.StateOpen, restarted.Runtime.Status()[0].State)
		assert.Empty(t, problemsOf(running.Runtime))
	})
}

func openPostgres(t *testing.T, url string) *engine.Database {
	db, err := postgres.Open(url, postgres.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db.Database()
}
