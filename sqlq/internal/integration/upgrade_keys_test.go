package integration_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

var (
	sendEmail = job.Define[int]("email:send")
	// anyEmail has the same unescaped keys if its own keys start with "send:".
	anyEmail = job.Define[int]("email")
)

func enqueueJob(t *testing.T, typ *job.Type[int], to settle.Publisher, options ...job.Option) {
	t.Helper()
	_, err := typ.Enqueue(t.Context(), to, 1, options...)
	require.NoError(t, err)
}

// enqueueUnescaped enqueues a job of sendEmail, and stores its key as release 6133a07 did.
func enqueueUnescaped(t *testing.T, to settle.Publisher, options ...job.Option) {
	t.Helper()
	m, err := sendEmail.Message(1, options...)
	require.NoError(t, err)
	plain, wasEscaped := strings.CutPrefix(m.Unique.Key, ":10:")
	require.True(t, wasEscaped)
	m.Unique.Key = plain
	require.NoError(t, to.Publish(t.Context(), m))
}

func TestGetUnique_FindsAnUnescapedKey(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		enqueueUnescaped(t, q, job.Unique("a"))
		enqueueJob(t, anyEmail, q, job.Unique("send:b"))

		info, err := q.GetUnique(t.Context(), sendEmail.UniqueKey("a"))
		require.NoError(t, err)
		assert.Equal(t, "email:send", info.Message.Type)
		_, err = q.GetUnique(t.Context(), sendEmail.UniqueKey("b"))
		assert.ErrorIs(t, err, sqlq.ErrNotFound, "the job of another type")
	})
}

func TestUniqueHold_FindsAndReleasesAnUnescapedKey(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		enqueueJob(t, sendEmail, q, job.UniqueFor("both", time.Minute))
		enqueueUnescaped(t, q, job.UniqueFor("both", time.Hour))
		enqueueUnescaped(t, q, job.UniqueFor("a", time.Hour))
		sqltest.Exec(t, db, "UPDATE jobs SET attempt = 1 WHERE unique_key LIKE 'email%'") // as that release wrote a hold
		enqueueJob(t, anyEmail, q, job.UniqueFor("send:b", time.Hour))

		for _, key := range []string{sendEmail.UniqueKey("a"), sendEmail.UniqueKey("both")} {
			until, err := q.GetUniqueHold(t.Context(), key)
			require.NoError(t, err)
			assert.Greater(t, time.Until(until), 30*time.Minute)
			require.NoError(t, q.ReleaseUnique(t.Context(), key))
			_, err = q.GetUniqueHold(t.Context(), key)
			assert.ErrorIs(t, err, sqlq.ErrNotFound)
		}
		assert.ErrorIs(t, q.ReleaseUnique(t.Context(), sendEmail.UniqueKey("b")), sqlq.ErrNotFound, "the hold of another type")
		assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(unique_key) FROM jobs"))
	})
}

// outboxDB is a database as the outbox takes it.
type outboxDB struct{ db *engine.Database }

func (o outboxDB) Database() *engine.Database { return o.db }

func TestUniqueHold_OutboxReleasesAnUnescapedKey(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		box := outbox.New(outboxDB{db}, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, box.CreateTable(t.Context()))
		enqueueUnescaped(t, box.Publisher(), job.UniqueFor("a", time.Hour), job.To("emails"))
		sqltest.Exec(t, db, "UPDATE outbox_relay SET next_send = 1") // as that release wrote a hold

		_, err := box.GetUniqueHold(t.Context(), "emails", sendEmail.UniqueKey("a"))
		require.NoError(t, err)
		require.NoError(t, box.ReleaseUnique(t.Context(), "emails", sendEmail.UniqueKey("a")))
		enqueueJob(t, sendEmail, box.Publisher(), job.UniqueFor("a", time.Hour), job.To("emails"))
		assert.Equal(t, 2, sqltest.One[int](t, db, "SELECT count(*) FROM outbox"))
	})
}

func TestQueueNames_ListsAQueueWithOnlyHeldKeys(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: "k", For: time.Hour}}, settle.Message{To: "users/unique"}))
		sqltest.Exec(t, db, "DELETE FROM jobs WHERE queue = 'main'")
		names, err := q.QueueNames(t.Context())
		require.NoError(t, err)
		assert.Equal(t, []string{"main", "users/unique"}, names)
	})
}
