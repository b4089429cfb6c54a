package jobtest_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var mail = job.Define[string]("mail", job.Defaults(job.To("emails")))

func TestEnqueued_NamesTheQueueOfARoutedJob(t *testing.T) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "jobs.db"), sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	table := db.Queue(sqlq.Jobs("jobs", "default"))
	emails := db.Queue(sqlq.Jobs("jobs", "emails"))
	require.NoError(t, table.CreateTable(t.Context()))

	t.Run("broker", func(t *testing.T) {
		var broker settlemem.Broker
		checkRouted(t, broker.Queue("default"), broker.Queue("emails"))
	})
	t.Run("transaction", func(t *testing.T) {
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer tx.Rollback()
		checkRouted(t, table.In(tx), emails.In(tx))
	})
	t.Run("table", func(t *testing.T) { checkRouted(t, table, emails) })
}

func checkRouted(t *testing.T, other, emails settle.Publisher) {
	jobtest.RequireNotEnqueued(t, other, mail)
	_, err := mail.Enqueue(t.Context(), other, "routed")
	require.NoError(t, err)
	for name, check := range map[string]func(testing.TB){
		"RequireNotEnqueued": func(t testing.TB) { jobtest.RequireNotEnqueued(t, other, mail) },
		"RequireEnqueued":    func(t testing.TB) { jobtest.RequireEnqueued(t, other, mail) },
		"Enqueued":           func(t testing.TB) { jobtest.Enqueued(t, other, mail) },
	} {
		assert.Contains(t, failure(t, check), `a job of type "mail" is in the queue "emails"`, name)
	}
	assert.Equal(t, "routed", jobtest.RequireEnqueued(t, emails, mail).Args)

	_, err = mail.Enqueue(t.Context(), other, "kept", job.To("default"))
	require.NoError(t, err)
	assert.Equal(t, "kept", jobtest.RequireEnqueued(t, other, mail).Args)
}

func TestRequireNotEnqueued_AcceptsATableWithOneQueue(t *testing.T) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "jobs.db"), sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	table := db.Queue(sqlq.Standard("jobs", ""))
	require.NoError(t, table.CreateTable(t.Context()))
	jobtest.RequireNotEnqueued(t, table, mail)
}

func TestRequireNotEnqueued_AcceptsADefaultThatNeedsTheBody(t *testing.T) {
	keyByInitial := func(m *settle.Message) error {
		m.Key = string(m.Body[1:2])
		return nil
	}
	keyed := job.Define[string]("keyed", job.Defaults(keyByInitial, job.To("emails")))
	queue := new(settlemem.Broker).Queue("default")
	jobtest.RequireNotEnqueued(t, queue, keyed)
	_, err := keyed.Enqueue(t.Context(), queue, "ann")
	require.NoError(t, err)
	assert.Contains(t, failure(t, func(t testing.TB) { jobtest.RequireNotEnqueued(t, queue, keyed) }), `in the queue "emails"`)
}
