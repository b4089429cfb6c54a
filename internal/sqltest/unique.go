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

// once publishes a message with a key and reports whether it was taken.
func once(t testing.TB, p settle.Publisher, u settle.Unique) bool {
	t.Helper()
	u.Tell = true
	err := p.Publish(t.Context(), settle.Message{Body: []byte("keyed"), Unique: u})
	if errors.Is(err, settle.ErrDuplicate) {
		assert.False(t, settle.IsPermanent(err), "the key is free again some time")
		return false
	}
	require.NoError(t, err)
	return true
}

// OneOfMany has fifty publish a message with the same key at once: one is taken, and the others are told.
func OneOfMany(t testing.TB, publish func() error) {
	t.Helper()
	errs := make([]error, 50)
	var all sync.WaitGroup
	start := make(chan struct{})
	for i := range errs {
		all.Go(func() {
			<-start
			errs[i] = publish()
			for since := time.Now(); waitedInVain(errs[i]) && time.Since(since) < Deadline; {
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

// waitedInVain reports whether MySQL gave up a wait for a lock. That is after a second, which the commit of the first may take on a busy machine.
func waitedInVain(err error) bool {
	return err != nil && strings.Contains(err.Error(), "Lock wait timeout exceeded")
}

// Unique holds a database to what is said of unique keys.
func Unique(t *testing.T, fresh func(testing.TB) *engine.Database, forms ...sqlq.Form) {
	standard := sqlq.Standard("jobs", "main")
	key := settle.Unique{Key: "k"}
	for _, f := range forms {
		t.Run(fmt.Sprintf("%T", f), func(t *testing.T) { life(t, fresh(t), In(standard, f), "main.dead") })
	}
	t.Run("rows that are kept", func(t *testing.T) {
		table := standard
		table.ProcessedAt = "processed_at"
		life(t, fresh(t), table, "main.dead")
	})
	t.Run("a dead table, made before there were keys", func(t *testing.T) {
		db := fresh(t)
		dead := standard
		dead.Name = "buried"
		dead.Unique = ""
		Create(t, db, dead)
		life(t, db, standard, "table:buried")
	})
	t.Run("a table without groups", func(t *testing.T) { life(t, fresh(t), sqlq.Standard("jobs", ""), "") })

	t.Run("in a call with others", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, standard)
		other := key
		other.Tell = true
		msgs := []settle.Message{{}, {Unique: key}, {Unique: key}, {To: "other", Unique: key}, {Unique: other}, {Unique: settle.Unique{Key: "K"}}, {}}
		err := q.Publish(t.Context(), msgs...)
		var some *settle.PublishError
		require.ErrorAs(t, err, &some)
		require.Len(t, some.Failed, 1, "only who asks is told")
		assert.Equal(t, 4, some.Failed[0].Index)
		assert.ErrorIs(t, err, settle.ErrDuplicate)
		assert.Equal(t, 5, One[int](t, db, "SELECT count(*) FROM jobs"))
		require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: key}), "that one is there is no error")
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
				require.NoError(t, publish(ex, u), "what was rolled back has no key")
				require.ErrorIs(t, publish(ex, u), settle.ErrDuplicate)
				return q.PublishIn(t.Context(), ex, settle.Message{}) // the transaction lives on
			}))
		}
		assert.Equal(t, 4, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
	})

	t.Run("for a time", func(t *testing.T) {
		db := fresh(t)
		db.Poll = time.Millisecond // and so keys that are over are looked for ten times a second
		q := Create(t, db, standard)
		held := settle.Unique{Key: "k", For: time.Hour}
		require.True(t, once(t, q, held))
		c := Open(t, q, settle.Registration{})
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
		assert.False(t, once(t, q, held), "the message is done, and the hour is not over")
		assert.True(t, once(t, q, key), "keys of the two kinds do not meet")
		Nothing(t, func() settle.Consumer { require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack)); return c }(), "what holds a key is no message")
		over := "UPDATE jobs SET retry_after = '2020-01-01 00:00:00'"
		if db.OneWriter {
			over = "UPDATE jobs SET retry_after = 0"
		}
		unheld := Create(t, db, sqlq.Standard("jobs", "nobody")) // whose keys nobody deletes
		require.True(t, once(t, unheld, held))
		Exec(t, db, over)
		assert.True(t, once(t, unheld, held), "the hour is over")
		assert.False(t, once(t, unheld, held), "and another has begun")
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan int)
		go func() {
			n, _ := c.Receive(ctx, make([]*settle.Delivery, 1))
			ended <- n
		}()
		Eventually(t, db, 1, "SELECT count(*) FROM jobs WHERE queue LIKE '%/unique'") // an idle consumer takes away what is over
		stop()
		assert.Zero(t, <-ended, "nothing was published")
	})

	t.Run("fifty publishers at once", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, standard)
		for _, u := range []settle.Unique{key, {Key: "k", For: time.Hour}} {
			u.Tell = true
			OneOfMany(t, func() error { return q.Publish(t.Context(), settle.Message{Unique: u}) })
		}
		assert.Equal(t, 2, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
	})

	t.Run("a table from before there were keys", func(t *testing.T) {
		db := fresh(t)
		before := standard
		before.Unique = ""
		Create(t, db, before)
		q := Create(t, db, standard)
		said := Weakened(t, q, settle.Options{MaxAttempts: 2, DeadLetter: "main.dead"})
		require.Len(t, said, 1)
		assert.Contains(t, said[0], "migration 3 adds it")
		refused := func(why string) {
			t.Helper()
			err := q.Publish(t.Context(), settle.Message{Unique: key}, settle.Message{})
			var some *settle.PublishError
			require.ErrorAs(t, err, &some)
			require.Len(t, some.Failed, 1, "the others go")
			assert.True(t, settle.IsPermanent(err))
			assert.ErrorContains(t, err, why)
		}
		refused(`no column "unique_key"`)
		Exec(t, db, "ALTER TABLE jobs ADD COLUMN unique_key varchar(255)")
		refused("no unique index on exactly")
		Exec(t, db, "CREATE UNIQUE INDEX mine ON jobs (unique_key, queue)")
		assert.True(t, once(t, q, key), "by the same queue")
		assert.False(t, once(t, q, key))
	})

	t.Run("nothing is lost in silence", func(t *testing.T) {
		db := fresh(t)
		q := Create(t, db, standard)
		for _, u := range []settle.Unique{key, {Key: "k", For: time.Hour}} {
			require.True(t, once(t, q, u))
			u.Key = "k " // which a collation may take for the same
			const count = "SELECT count(*) FROM jobs WHERE queue = 'main'"
			before := One[int](t, db, count)
			if err := q.Publish(t.Context(), settle.Message{Unique: u}); err != nil {
				assert.True(t, settle.IsPermanent(err), "%v", err)
			} else {
				assert.Equal(t, before+1, One[int](t, db, count))
			}
		}
		err := q.Publish(t.Context(), settle.Message{Expires: time.Minute, Unique: settle.Unique{Key: "expires"}})
		assert.True(t, settle.IsPermanent(err))
		assert.ErrorContains(t, err, "set Unique.For")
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
		assert.True(t, once(t, q, settle.Unique{Key: "k", For: time.Hour}), "what holds a key has an id of its own")
		assert.Equal(t, 2, One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
	})
}

// life is how long a key is taken: as long as its message waits or is in work.
func life(t *testing.T, db *engine.Database, table sqlq.Table, dead string) {
	q := Create(t, db, table)
	r := settle.Registration{}
	if dead != "" {
		r.MaxAttempts = 100
		r.DeadLetter = dead
	}
	require.Empty(t, Weakened(t, q, settle.Options{MaxAttempts: r.MaxAttempts, DeadLetter: dead}))
	key := settle.Unique{Key: "customer-7"}
	require.True(t, once(t, q, key))
	assert.False(t, once(t, q, key), "it waits")
	c := Open(t, q, r)
	for _, v := range []settle.Verdict{Retry, Release, RetryAfter(time.Millisecond)} {
		d := Receive(t, c, 1)[0]
		assert.False(t, once(t, q, key), "it is in work")
		require.NoError(t, Settle(c, d, v))
		assert.False(t, once(t, q, key), "it waits again")
	}
	for _, v := range []settle.Verdict{Ack, Drop} {
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], v))
		assert.True(t, once(t, q, key), "it is done")
	}
	if dead == "" {
		return
	}
	for range 2 { // a second dead letter does not meet the first
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], Bury))
		assert.True(t, once(t, q, key), "it is dead")
	}
	back, err := deadletter.SendBack(t.Context(), q.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 2, back.Done, "though another has the key")
	for range 3 {
		require.NoError(t, Settle(c, Receive(t, c, 1)[0], Ack))
	}
	Nothing(t, c, "there were three")
}
