package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/batch"
)

// failInto dead-letters one message of a queue, without a record in the control table.
func (s *site) failInto(t *testing.T, deadLetter, queue string, m settle.Message) {
	q := s.queueOf(queue)
	s.enqueue(q, 1, m)
	c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 5, DeadLetter: deadLetter})
	require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionDeadLetter}))
}

func TestJobsDelete_FindsFormerDeadLetterQueues(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		s.deadTable()
		s.failInto(t, "failed", "refunds", settle.Message{Key: "ann"})
		for _, queues := range []string{"orders", "-queue orders", "-queue ord*"} {
			for _, deadLetter := range []string{"failed", "orders.dead", "table:jobs_dead"} {
				s.failInto(t, deadLetter, "orders", settle.Message{Key: "ann"})
			}
			done := s.run("jobs delete -yes -key ann " + queues)
			assert.Equal(t, exitOK, done.code, done.errs)
			assert.Equal(t, "3 jobs deleted\n", done.out, queues)
			require.Equal(t, 1, s.countRows("jobs")+s.countRows("jobs_dead"), queues)
		}
		assert.Equal(t, "1 job deleted\n", s.run("jobs delete -yes -key ann -queue *").out)
	})
}

func TestJobsDelete_CoversCompletionJobs(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	batches := batch.New(s.orders, batch.Options{})
	require.NoError(t, batches.CreateTable(t.Context()))
	parent, err := batches.Create(t.Context())
	require.NoError(t, err)
	_, err = batches.Create(t.Context(), batch.Parent(parent), batch.OnFinish(job.Define[string]("done"), "", job.Key("ann")))
	require.NoError(t, err)

	assert.Equal(t, "dry run: 1 job would be deleted\n", s.run("jobs delete -dry-run -key ann orders").out)
	done := s.run("jobs delete -yes -key ann -queue *")
	assert.Equal(t, "1 job deleted\n", done.out)
	assert.Contains(t, done.errs, "batch "+parent.ID()+" is still open")
}

func TestChange_RejectsAnIDWithTwoMeanings(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		s.failInto(t, "orders.dead", "orders", settle.Message{Type: "invoice"})
		dead := sqltest.One[string](t, s.orders.Database(), "SELECT concat(id, '') FROM jobs")
		s.failInto(t, "orders.dead", "orders", settle.Message{ID: dead})
		id := s.enqueue(s.queueOf("emails"), 1, settle.Message{Type: "invoice"})[0]
		s.enqueue(s.queueOf("emails"), 1, settle.Message{ID: id})

		before := s.snapshot()
		for _, command := range []string{
			"jobs delete -yes -id " + id + " emails", "jobs delete -yes -id " + id + " -queue *",
			"jobs cancel -yes -id " + id + " emails", "jobs cancel -yes -id " + id + " -queue *",
			"dead delete -yes -id " + dead + " orders.dead", "dead redrive -id " + dead + " -queue *",
		} {
			refused := s.run(command)
			assert.NotEqual(t, exitOK, refused.code, command)
			assert.Contains(t, refused.errs, "nothing was changed", command)
		}
		ui := s.standaloneUIWithControl()
		assert.Contains(t, visit(ui, "", s.sourceOf("emails")+"&state=ready&ask=cancel&id="+id).text(), "nothing was changed")
		assert.Empty(t, s.changedSince(before))

		assert.Equal(t, "1 job deleted\n", s.run("jobs delete -yes -message-id "+id+" -queue *").out)
		assert.Equal(t, "1 dead letter deleted\n", s.run("dead delete -yes -message-id "+dead+" orders.dead").out)
		assert.Equal(t, 2, s.countRows("jobs WHERE id IN ("+id+", "+dead+")"))
	})
}

func TestChange_RejectsAValueThatTheSyntaxAlters(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 1, settle.Message{Body: []byte(`{"Customer":"ann"}`)})
	s.enqueue(s.orders, 2, settle.Message{Body: []byte(`{"Customer":"ann "}`)})
	for _, verb := range []string{"delete", "cancel"} {
		refused := call(t, "", "-url", s.url, "jobs", verb, "-yes", "-argument", "Customer=ann ", "-queue", "*")
		assert.Contains(t, refused.errs, `Customer:="ann "`, verb)
	}
	assert.Equal(t, "2 jobs deleted\n", mustCall(t, "-url", s.url, "jobs", "delete", "-yes", "-argument", `Customer:="ann "`, "orders"))
}
