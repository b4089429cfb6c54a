package sqltest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// publishUnique publishes a message with a unique key. It reports false if the message is a
// duplicate.
func publishUnique(t testing.TB, p settle.Publisher, u settle.Unique) bool {
	t.Helper()
	u.Tell = true
	err := p.Publish(t.Context(), settle.Message{Body: []byte("keyed"), Unique: u})
	if errors.Is(err, settle.ErrDuplicate) {
		assert.False(t, settle.IsPermanent(err), "a duplicate is not permanent: the key is released eventually")
		return false
	}
	require.NoError(t, err)
	return true
}

// OnePublisherWins calls publish, which must use one unique key, from fifty goroutines. Exactly one
// call must succeed, and the others must return ErrDuplicate.
func OnePublisherWins(t testing.TB, publish func() error) {
	t.Helper()
	errs := make([]error, 50)
	var all sync.WaitGroup
	start := make(chan struct{})
	for i := range errs {
		all.Go(func() {
			<-start
			errs[i] = publish()
			for since := time.Now(); isMySQLLockTimeout(errs[i]) && time.Since(since) < Deadline; {
				errs[i] = publish()
			}
		})
	}
	close(start)
	all.Wait()
	taken := 0
	for _, err := range errs {
		if err == nil {
			taken++
		} else {
			assert.ErrorIs(t, err, settle.ErrDuplicate)
		}
	}
	assert.Equal(t, 1, taken)
}

// isMySQLLockTimeout reports whether err is MySQL's lock wait timeout. The timeout is one second,
// which the first publisher's commit can exceed on a busy machine.
func isMySQLLockTimeout(err error) bool {
	return err != nil && strings.Contains(err.Error(), "Lock wait timeout exceeded")
}

// Unique tests deduplication by unique keys.
func Unique(t *testing.T, fresh func(testing.TB) *engine.Database, forms ...sqlq.Form) {
	standard := sqlq.Standard("jobs", "main")
	key := settle.Unique{Key: "k"}
	for _, f := range forms {
		t.Run(fmt.Sprintf("%T", f), func(t *testing.T) { uniqueKeyLifetime(t, fresh(t), In(standard, f), "main.dead") })
	}
	t.Run("rows that are kept", func(t *testing.T) {
		table := standard
		table.ProcessedAt = "processed_at"
		uniqueKeyLifetime(t, fresh(t), table, "main.dead")
	})
	t.Run("a dead table, made before there were keys", func(t *testing.T) {
		db := fresh(t)
		dead := standard
		dead.Name = "buried"
		dead.Unique = ""
		Create(t, db, dead)
		uniqueKeyLifetime(t, db, standard, "table:buried")
	})
	t.Run("a table without groups", func(t *testing.T) { uniqueKeyLifetime(t, fresh(t), sqlq.Standard("jobs", ""), "") })

	t.Run("in a call with others", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, standard)
		other := key
		other.Tell = true
		msgs := []settle.Message{{}, {Unique: key}, {Unique: key}, {To: "other", Unique: key}, {Unique: other}, {Unique: settle.Unique{Key: "K"}}, {}}
		err := q.Publish(t.Context(), msgs...)
		var some *settle.PublishError
		require.ErrorAs(t, err, &some)
		require.Len(t, some.Failed, 1, "only a duplicate with Unique.Tell should be reported")
		assert.Equal(t, 4, some.Failed[0].Index)
		assert.ErrorIs(t, err, settle.ErrDuplicate)
		assert.Equal(t, 5, One[int](t, db, "SELECT count(*) FROM jobs"))
		require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: key}), "a duplicate without Unique.Tell is not an error")
	})

	t.Run("in the caller's transaction", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, standard)
		undone := errors.New("undone")
		publish := func(ex engine.Execer, u settle.Unique) error {
			u.Tell = true
			return q.PublishIn(t.Context(), ex, settle.Message{Unique: u})
		}
		for _, u := range []settle.Unique{key, {Key: "k", For: time.Hour}} {
			err := db.Transact(t.Context(), db.DB, func(ex engine.Execer) error {
				require.NoError(t, publish(ex, u))
				require.ErrorIs(t, publish(ex, u), settle.ErrDuplicate)
				return undone
			})
			require.ErrorIs(t, err, undone)
			require.NoError(t, db.Transact(t.Context(), db.DB, func(ex engine.Execer) error {
				require.NoError(t, publish(ex, u), "the rollback should release the key")
				require.ErrorIs(t, publish(ex, u), settle.ErrDuplicate)
				return q.PublishIn(t.Context(), ex, settle.Message{}) // the transaction is still usable
			}))
		}
		assert.Equal(t, 4, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
	})

	t.Run("for a time", func(t *testing.T) {
		db := fresh(t)
		db.Poll = time.Millisecond // so that expired keys are purged ten times a second
		q := Create(t, db, standard)
		held := settle.Unique{Key: "k", For: time.Hour}
		require.True(t, publishUnique(t, q, held))
		c := Open(t, q, settle.Registration{})
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
		assert.False(t, publishUnique(t, q, held), "the message is done, and the hour is not over")
		assert.True(t, publishUnique(t, q, key), "keys with and without For should not conflict")
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
		RequireNoDelivery(t, c, "the row that holds a key was delivered")
		over := "UPDATE jobs SET retry_after = '2020-01-01 00:00:00'"
		if db.OneWriter {
			over = "UPDATE jobs SET retry_after = 0"
		}
		unheld := Create(t, db, sqlq.Standard("jobs", "nobody")) // no consumer purges this queue's keys
		require.True(t, publishUnique(t, unheld, held))
		Exec(t, db, over)
		assert.True(t, publishUnique(t, unheld, held), "the hour is over")
		assert.False(t, publishUnique(t, unheld, held), "the key should be held for another hour")
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan int)
		go func() {
			n, _ := c.Receive(ctx, make([]*settle.Delivery, 1))
			ended <- n
		}()
		Eventually(t, db, 1, "SELECT count(*) FROM jobs WHERE queue LIKE '%/unique'") // an idle consumer deletes expired holds
		stop()
		assert.Zero(t, <-ended, "nothing was published")
	})

	t.Run("fifty publishers at once", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, standard)
		for _, u := range []settle.Unique{key, {Key: "k", For: time.Hour}} {
			u.Tell = true
			OnePublisherWins(t, func() error { return q.Publish(t.Context(), settle.Message{Unique: u}) })
		}
		assert.Equal(t, 2, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
	})

	t.Run("a table from before there were keys", func(t *testing.T) {
		db := fresh(t)
		before := standard
		before.Unique = ""
		Create(t, db, before)
		q := Create(t, db, standard)
		said := OpenWarnings(t, q, settle.Options{MaxAttempts: 2, DeadLetter: "main.dead"})
		require.Len(t, said, 1)
		assert.Contains(t, said[0], "migration 3 adds it")
		refused := func(why string) {
			t.Helper()
			err := q.Publish(t.Context(), settle.Message{Unique: key}, settle.Message{})
			var some *settle.PublishError
			require.ErrorAs(t, err, &some)
			require.Len(t, some.Failed, 1, "only the message with a key should fail")
			assert.True(t, settle.IsPermanent(err))
			assert.ErrorContains(t, err, why)
		}
		refused(`no column "unique_key"`)
		Exec(t, db, "ALTER TABLE jobs ADD COLUMN unique_key varchar(255)")
		refused("no unique index on exactly")
		Exec(t, db, "CREATE UNIQUE INDEX mine ON jobs (unique_key, queue)")
		assert.True(t, publishUnique(t, q, key), "the existing queue should detect the new index")
		assert.False(t, publishUnique(t, q, key))
	})

	t.Run("nothing is lost in silence", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, standard)
		for _, u := range []settle.Unique{key, {Key: "k", For: time.Hour}} {
			require.True(t, publishUnique(t, q, u))
			u.Key = "k " // a collation may treat this as equal to "k"
			const count = "SELECT count(*) FROM jobs WHERE queue = 'main'"
			before := One[int](t, db, count)
			if err := q.Publish(t.Context(), settle.Message{Unique: u}); err != nil {
				assert.True(t, settle.IsPermanent(err), "%v", err)
			} else {
				assert.Equal(t, before+1, One[int](t, db, count))
			}
		}
		assert.NoError(t, q.Publish(t.Context(), settle.Message{Expires: time.Minute, Unique: settle.Unique{Key: "expires", For: time.Minute}}))
	})

	t.Run("an id that is taken", func(t *testing.T) {
		db := fresh(t)
		table := standard
		table.IDType = "varchar(40)"
		q := Create(t, db, table)
		require.NoError(t, q.Publish(t.Context(), settle.Message{ID: "a", Unique: key}))
		err := q.Publish(t.Context(), settle.Message{ID: "a", Unique: settle.Unique{Key: "other"}})
		assert.True(t, settle.IsPermanent(err), "%v", err)
		assert.NotErrorIs(t, err, settle.ErrDuplicate)
		assert.True(t, publishUnique(t, q, settle.Unique{Key: "k", For: time.Hour}), "the row that holds a key should get a separate id")
		assert.Equal(t, 2, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
	})
}

// uniqueKeyLifetime checks that a unique key is held while its message is waiting or in flight, and
// is released when the message is acked, dropped or dead-lettered.
func uniqueKeyLifetime(t *testing.T, db *engine.Database, table sqlq.Table, dead string) {
	q := Create(t, db, table)
	r := settle.Registration{}
	if dead != "" {
		r.MaxAttempts = 100
		r.DeadLetter = dead
	}
	require.Empty(t, OpenWarnings(t, q, settle.Options{MaxAttempts: r.MaxAttempts, DeadLetter: dead}))
	key := settle.Unique{Key: "customer-7"}
	require.True(t, publishUnique(t, q, key))
	assert.False(t, publishUnique(t, q, key), "a waiting message should hold its key")
	c := Open(t, q, r)
	for _, v := range []settle.Verdict{Retry, Release, RetryAfter(time.Millisecond)} {
		d := Receive(t, c, 1)[0]
		assert.False(t, publishUnique(t, q, key), "an in-flight message should hold its key")
		require.NoError(t, Settle(c, d, v))
		assert.False(t, publishUnique(t, q, key), "a requeued message should hold its key")
	}
	for _, v := range []settle.Verdict{Ack, Drop} {
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], v))
		assert.True(t, publishUnique(t, q, key), "a finished message should release its key")
	}
	if dead == "" {
		return
	}
	for range 2 { // two dead letters with one key do not conflict
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], DeadLetter))
		assert.True(t, publishUnique(t, q, key), "a dead letter should release its key")
	}
	back, err := deadletter.Redrive(t.Context(), q.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 2, back.Done, "a redrive should succeed although the key is held")
	for range 3 {
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
	}
	RequireNoDelivery(t, c, "only three messages should be delivered")
}
