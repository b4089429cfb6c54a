package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestJobsDelete_CoversEveryStateButRunning(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		table := s.orders.Table()
		table.Form = sqlq.Lease{For: time.Hour} // a renewal would change the running job's row
		c := sqltest.Open(t, engine.NewQueue(s.orders.Database(), table), settle.Registration{MaxAttempts: 5, DeadLetter: "orders.dead"})
		for _, key := range []string{"ann", "bob"} {
			for _, action := range []settle.Action{settle.ActionAck, settle.ActionDeadLetter} {
				s.enqueue(s.orders, 1, settle.Message{Key: key})
				require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], settle.Verdict{Action: action}))
			}
			s.enqueue(s.orders, 1, settle.Message{Key: key, Delay: time.Hour})
			s.enqueue(s.orders, 1, settle.Message{Key: key, To: "emails"})
		}
		id := s.enqueue(s.orders, 1, settle.Message{Key: "ann"})[0]
		running := sqltest.Receive(t, c, 1)[0]

		before := s.snapshot()
		for _, flags := range []string{"orders", "-queue *", "-key= orders", "-all orders"} {
			assert.Equal(t, exitUsage, s.run("jobs delete -yes "+flags).code, flags)
		}
		assert.Equal(t, exitUsage, s.run("jobs delete -key ann orders").code, "it needs confirmation")
		assert.Equal(t, "dry run: 3 jobs would be deleted, 1 skipped\n", s.run("jobs delete -dry-run -key ann orders").out)
		assert.Empty(t, s.changedSince(before))

		partial := s.run("jobs delete -yes -key ann orders")
		assert.Equal(t, exitPartial, partial.code)
		assert.Equal(t, "3 jobs deleted, 1 skipped\n", partial.out)
		assert.Contains(t, partial.errs, "job "+id+" not deleted: it is running")
		require.NoError(t, sqltest.Settle(c, running, sqltest.Ack))

		for _, step := range [][2]string{
			{"orders " + id, "1 job"},
			{"-key bob -state dead,scheduled -queue *", "2 jobs"},
			{"-key ann -queue *", "1 job"},
			{"-state waiting,completed -queue *", "2 jobs"},
		} {
			done := s.run("jobs delete -yes " + step[0])
			assert.Equal(t, exitOK, done.code, done.errs)
			assert.Equal(t, step[1]+" deleted\n", done.out, step[0])
		}
		assert.Zero(t, s.countRows("jobs"))
	})
}

// The rows of both tables have the same IDs.
func TestJobsDelete_CoversADeadLetterTable(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 2, settle.Message{Key: "ann"})
	s.enqueue(s.deadTable(), 3, settle.Message{Key: "ann"})
	ambiguous := s.run("jobs delete -yes -id 2 -dead table:jobs_dead orders")
	assert.Contains(t, ambiguous.errs, "select a state")
	assert.Equal(t, 5, s.countRows("jobs")+s.countRows("jobs_dead"))
	assert.Equal(t, "1 job deleted\n", s.run("jobs delete -yes -dead table:jobs_dead orders 3").out)
	assert.Equal(t, "4 jobs deleted\n", s.run("jobs delete -yes -key ann -dead table:jobs_dead orders").out)
	assert.Zero(t, s.countRows("jobs")+s.countRows("jobs_dead"))
}

func TestJobsDelete_ErasesTheRecordOfAnOutbox(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.addOutboxDeadLetters(1, "mail")
	record := sqltest.One[string](t, s.orders.Database(), "SELECT id FROM outbox")
	s.enqueue(s.orders, 1, settle.Message{ID: record, Key: "ann", Headers: settle.Headers{outbox.DefaultHeader: record}})

	for _, queues := range []string{"orders", "-queue *"} {
		refused := s.run("jobs delete -yes -key ann " + queues)
		assert.Equal(t, exitPartial, refused.code, queues)
		assert.Contains(t, refused.errs, "-outbox", queues)
	}
	assert.Equal(t, "1 job deleted\n", s.run("jobs delete -yes -key ann -outbox outbox orders").out)
	assert.Zero(t, s.countRows("outbox_relay"))
}

func TestJobsDelete_SparesOtherQueuesInASharedGroup(t *testing.T) {
	t.Parallel()
	for _, group := range []string{"orders.dead", "failed"} {
		s := newSite(t, kindSQLite)
		s.deadLetterInto(group, 1, "orders", "refunds")
		selections := []string{"orders", "refunds", "-state dead orders", "-dead " + group + " orders", "-queue orders"}
		for _, flags := range selections {
			assert.Equal(t, "dry run: 1 job would be deleted\n", s.run("jobs delete -dry-run -text fail "+flags).out, flags)
		}

		sqltest.Exec(t, s.orders.Database(), "UPDATE jobs SET headers = NULL") // as older releases have dead-lettered
		for _, flags := range selections {
			skipped := s.run("jobs delete -yes -text fail " + flags)
			assert.Equal(t, exitPartial, skipped.code, flags)
			assert.Contains(t, skipped.errs, `skipped: the queues ["orders" "refunds"] share it`, flags)
		}
		assert.Equal(t, exitOK, s.run("jobs delete -yes -text absent orders").code, "nothing in the group matches")
		assert.Equal(t, "2 jobs deleted\n", s.run("jobs delete -yes -text fail -queue orders -queue refunds").out, group)
	}
}
