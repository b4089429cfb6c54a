package integration_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
)

// addOldJobs adds n jobs that were completed or dead-lettered a month ago.
func (s *site) addOldJobs(queue string, n int) {
	require.NoError(s.t, s.Queue(sqlq.Jobs("jobs", queue)).Publish(s.t.Context(), make([]settle.Message, n)...))
	set := "final_state = 'succeeded', processed_at = "
	if queue == "emails.dead" {
		set = "cause = 'failed', priority = id % 2, retry_after = "
	}
	s.exec("UPDATE jobs SET attempt = 1, %s%s WHERE queue = '%s'", set, s.monthAgo(), queue)
}

// The app meets the rows in its first purge, as after a restart.
func TestRetention_DeletesAroundReferencedJobs(t *testing.T) {
	services.Extended(t)
	onSites(t, allKinds, func(t *testing.T, s *site) {
		s.addOldJobs("emails", 1300)
		s.reference("jobs", "id", 1200)
		a := s.newApp(app.Config{})
		a.Queue("emails", 1)
		s.run(a)
		staysReady(t, a.Runtime, pastGrace, s.constraintOf("jobs"))
		assert.Contains(t, serviceErrors(a.Runtime), s.constraintOf("jobs"))
		assert.Equal(t, 1200, s.count("jobs"))
	})
}

func TestRetention_DeletesAroundReferencedDeadLetters(t *testing.T) {
	services.Extended(t)
	onSites(t, allKinds, func(t *testing.T, s *site) {
		kept := s.protectedRows()
		s.addOldJobs("emails.dead", kept+100)
		s.reference("jobs", "id", kept)
		a := s.newApp(app.Config{KeepDead: 24 * time.Hour})
		a.Queue("emails", 1)
		s.run(a)
		staysReady(t, a.Runtime, pastGrace, s.constraintOf("jobs"))
		assert.Equal(t, kept, s.count("jobs"))
	})
}

func TestRetention_LimitsTheCostOfReferencedJobs(t *testing.T) {
	services.Extended(t)
	onSites(t, onlySQLite, func(t *testing.T, s *site) {
		s.addOldJobs("emails", 1600)
		s.reference("jobs", "id", 1500)
		service := s.Queue(sqlq.Jobs("jobs", "emails")).Retention(sqlq.Retention{KeepProcessed: time.Hour})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var calls []int64 // of each round
		var last error
		s.calls.Store(0)
		require.NoError(t, service.Serve(ctx, func(err error) {
			calls = append(calls, s.calls.Swap(0))
			last = err
			switch len(calls) {
			case 50:
				assert.Equal(t, 1500, s.count("jobs"))
				assert.Error(t, err, "the problem lasts between passes")
				s.unreference("jobs")
			case 70:
				cancel()
			}
		}))
		for round, n := range calls {
			assert.Less(t, n, int64(2100), "round %d", round)
		}
		for _, n := range calls[6:50] {
			assert.Less(t, n, int64(10), "a pass tries each row once")
		}
		assert.NoError(t, last)
		assert.Zero(t, s.count("jobs"))
	})
}

func TestRetention_WarnsOfAFewProtectedJobs(t *testing.T) {
	onSites(t, onlySQLite, func(t *testing.T, s *site) {
		s.addOldJobs("emails", 3)
		s.reject("DELETE", "jobs", "OLD.id = 1")
		a := s.newApp(app.Config{})
		a.Queue("emails", 1)
		s.run(a)
		staysReady(t, a.Runtime, pastGrace, "rejected by the test")
		assert.Contains(t, problemsOf(a.Runtime), "warning service")
		assert.Equal(t, 1, s.count("jobs"))
	})
}

// This is the recipe of docs/sql.md for a queue that was renamed or stopped.
func TestRetention_PurgesAQueueThatIsNoLongerConsumed(t *testing.T) {
	onSites(t, allKinds, func(t *testing.T, s *site) {
		const day = 24 * time.Hour
		s.addOldJobs("once", 3)
		s.addOldJobs("emails", 3)
		s.addOldJobs("emails.dead", 3)
		a := s.newApp(app.Config{})
		a.Queue("mail", 1)
		_, err := emailJob.Enqueue(t.Context(), a.EnqueueOnly("emails"), "waiting")
		require.NoError(t, err)

		deleted, err := a.EnqueueOnly("once").Purge(t.Context(), 7*day)
		require.NoError(t, err)
		assert.EqualValues(t, 3, deleted)

		a.Runtime.Add(a.EnqueueOnly("emails").Retention(sqlq.Retention{KeepProcessed: 7 * day, KeepDead: 14 * day, DeadLetter: "emails.dead"}))
		s.run(a)
		assert.NoError(t, a.Runtime.Ready())
		assert.Equal(t, 1, s.count("jobs"), "the waiting job stays")
	})
}

func TestPurge_PassesAnyNumberOfReferencedJobs(t *testing.T) {
	services.Extended(t)
	onSites(t, onlySQLite, func(t *testing.T, s *site) {
		s.addOldJobs("emails", 1300)
		s.reference("jobs", "id", 1200)
		deleted, err := s.Queue(sqlq.Jobs("jobs", "emails")).Purge(t.Context(), time.Hour)
		assert.ErrorContains(t, err, s.constraintOf("jobs"))
		assert.EqualValues(t, 100, deleted)
	})
}

// protectedRows returns how many rows a test protects. Only on SQLite are they enough to interrupt a
// round, which is slow and the same on every database.
func (s *site) protectedRows() int {
	if s.db.OneWriter {
		return 1200
	}
	return 110
}

func TestBatchService_DeletesAroundReferencedBatches(t *testing.T) {
	onSites(t, allKinds, func(t *testing.T, s *site) {
		kept := s.protectedRows()
		s.addOldJobs("emails", kept+100)
		s.exec(`INSERT INTO jobs_batches (id, name, state, created_at, finished_at, dead_table, completions)
			SELECT id + 10000, '', 'succeeded', 1, 1, '', '[]' FROM jobs`)
		s.reference("jobs_batches", "id", kept)
		a := s.newApp(app.Config{})
		s.run(a)
		staysReady(t, a.Runtime, pastGrace, s.constraintOf("jobs_batches"))
		assert.Equal(t, kept, s.count("jobs_batches"))

		s.unreference("jobs_batches")
		deleted, err := batch.New(a.EnqueueOnly("emails"), batch.Options{}).Purge(t.Context(), 0)
		assert.NoError(t, err)
		assert.EqualValues(t, kept, deleted)
	})
}

func TestRelay_DeletesAroundReferencedRecords(t *testing.T) {
	services.Extended(t)
	onSites(t, allKinds, func(t *testing.T, s *site) {
		kept := s.protectedRows()
		box := s.newOutbox()
		s.record(box, "orders", kept+100)
		s.exec("DELETE FROM outbox_relay")
		s.exec("UPDATE outbox SET processed_at = %s", s.monthAgo())
		s.reference("outbox", "id", kept)
		a := s.newApp(app.Config{})
		a.Runtime.Add(&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: new(switchedPublisher), Keep: time.Hour})
		s.run(a)
		staysReady(t, a.Runtime, pastGrace, s.constraintOf("outbox"))
		assert.Equal(t, kept, s.count("outbox"))

		s.calls.Store(0)
		time.Sleep(2 * time.Minute)
		assert.Less(t, s.calls.Load(), int64(1000), "later rounds do not try the protected records")
	})
}

// inboxDB is a site as an inbox needs it. No test calls HandlerTx.
type inboxDB struct {
	*site
	inbox.DB[struct{}]
}

func (d inboxDB) Database() *engine.Database { return d.db }

func (inboxDB) HandlerRoom() *engine.Room { return nil }

func TestInbox_DeletesAroundReferencedMarks(t *testing.T) {
	onSites(t, allKinds, func(t *testing.T, s *site) {
		kept := s.protectedRows()
		box := inbox.New(inboxDB{site: s}, inbox.Options{Consumer: "billing", Keep: time.Hour})
		require.NoError(t, box.CreateTable(t.Context()))
		require.NoError(t, s.db.Commit(t.Context(), func(tx engine.Execer) (err error) {
			for i := 0; i < kept+100 && err == nil; i++ {
				_, err = box.MarkIn(t.Context(), tx, &settle.Delivery{ID: fmt.Sprint(i)})
			}
			return err
		}))
		s.exec("UPDATE inbox SET handled_at = %s", s.monthAgo())
		s.reference("inbox", "consumer, id", kept)
		a := s.newApp(app.Config{})
		ack := func(context.Context, struct{}, *settle.Delivery) settle.Outcome { return settle.Ack() }
		box.Handle(a.Runtime, new(settlemem.Broker).Queue("orders"), ack, settle.Options{Timeout: time.Second})
		s.run(a)
		staysReady(t, a.Runtime, pastGrace, s.constraintOf("inbox"))
		assert.Equal(t, kept, s.count("inbox"))
	})
}

func TestUniqueHolds_ListAFailingDeletion(t *testing.T) {
	onSites(t, onlySQLite, func(t *testing.T, s *site) {
		a := s.newApp(app.Config{})
		emails := a.Queue("emails", 1)
		require.NoError(t, emails.Publish(t.Context(), settle.Message{Delay: time.Hour, Unique: settle.Unique{Key: "a", For: time.Second}}))
		s.reject("DELETE", "jobs", "1")
		s.run(a)
		time.Sleep(time.Minute)
		_, err := emailJob.Enqueue(t.Context(), emails, "wakes the consumer")
		require.NoError(t, err)
		staysReady(t, a.Runtime, pastGrace, "Deleting expired unique keys keeps failing.")
	})
}
