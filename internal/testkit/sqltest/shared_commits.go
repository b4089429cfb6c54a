package sqltest

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file checks that concurrent publishers share commits without affecting each other.

// slowCommits delays each transaction, so that callers meet whatever the speed of the machine.
func (s *spy) slowCommits() {
	pause := func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
		defer cancel()
		<-ctx.Done()
	}
	s.before.Store(&pause)
}

// concurrently runs call n times, all starting together.
func concurrently(n int, call func(i int)) {
	var calls sync.WaitGroup
	start := make(chan struct{})
	for i := range n {
		calls.Go(func() {
			<-start
			call(i)
		})
	}
	close(start)
	calls.Wait()
}

func sharesCommits(t *testing.T, open func() Client) {
	c := open()
	s := watch(c.DB)
	type callerKey struct{}
	c.DB.Middleware = []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			assert.Equal(t, ctx.Value(callerKey{}), string(msgs[0].Body))
			return next(ctx, to, msgs)
		}
	}}
	q := Create(t, c.DB, mainQueue)
	box := createOutbox(t, c)
	s.slowCommits()
	const callers = 64
	msgs := numbered(callers)
	ids := make([]string, callers)
	for name, publish := range map[string]func(ctx context.Context, i int) error{
		"Publish": func(ctx context.Context, i int) error { return q.Publish(ctx, msgs[i]) },
		"outbox":  func(ctx context.Context, i int) error { return box.Publisher().Publish(ctx, msgs[i]) },
		"Enqueue": func(ctx context.Context, i int) error {
			got, err := q.Enqueue(ctx, msgs[i])
			ids[i] = got[0].ID
			return err
		},
	} {
		call := func(i int) {
			assert.NoError(t, publish(context.WithValue(t.Context(), callerKey{}, strconv.Itoa(i)), i), name)
		}
		call(0) // reads the table
		s.commits.Store(0)
		concurrently(callers-1, func(i int) { call(i + 1) })
		assert.Less(t, s.commits.Load(), int64(callers-1), name)
	}
	assert.Equal(t, 2*callers, One[int](t, c.DB, "SELECT count(*) FROM jobs"))
	assert.Equal(t, callers, One[int](t, c.DB, "SELECT count(*) FROM outbox JOIN outbox_relay USING (id)"))
	for i, id := range ids {
		info, err := q.Get(t.Context(), id)
		require.NoError(t, err)
		assert.Equal(t, msgs[i].Body, info.Message.Body)
	}
}

func sharedCommitIsolatesCallers(t *testing.T, open func() Client) {
	c := open()
	s := watch(c.DB)
	q := Create(t, c.DB, mainQueue)
	box := createOutbox(t, c)
	for table, p := range map[string]settle.Publisher{"jobs": q, "outbox": box.Publisher()} {
		if c.DB.OneWriter {
			RejectInserts(t, c.DB, table, "msg_key", TriggerErrors(c.DB)[0])
		} else {
			Exec(t, c.DB, "ALTER TABLE "+table+" ADD CHECK (msg_key <> 'odd')")
		}
		require.NoError(t, p.Publish(t.Context(), settle.Message{}))
		s.slowCommits()
		concurrently(24, func(i int) {
			if i%8 != 7 {
				assert.NoError(t, p.Publish(t.Context(), settle.Message{}), table)
				return
			}
			err := p.Publish(t.Context(), settle.Message{Key: "odd"})
			assert.True(t, settle.IsPermanent(err), "%s: %v", table, err)
		})
		assert.Equal(t, 22, One[int](t, c.DB, "SELECT count(*) FROM "+table))
	}
}

// sharedCommitOutlivesCaller cancels half of the callers while their transactions are held up. They
// then overwrite their bodies, which must not reach the table.
func sharedCommitOutlivesCaller(t *testing.T, open func() Client) {
	c := open()
	s := watch(c.DB)
	q := Create(t, c.DB, mainQueue)
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("sent")}))
	const callers = 32
	brief, cancel := context.WithCancel(t.Context())
	defer cancel()
	returned := make(chan struct{}) // closed when the cancelled callers have returned
	var cancelled sync.WaitGroup
	cancelled.Add(callers / 2)
	hold := func(ctx context.Context) {
		select {
		case <-returned:
		case <-ctx.Done():
		case <-brief.Done():
			if c.DB.OneWriter { // its statements run without the caller's context
				return
			}
			select {
			case <-returned:
			case <-ctx.Done():
			}
		}
	}
	s.before.Store(&hold)
	defer time.AfterFunc(100*time.Millisecond, cancel).Stop() // usually after the groups have started
	go func() {
		cancelled.Wait()
		close(returned)
	}()
	concurrently(callers, func(i int) {
		m := settle.Message{Body: []byte("sent"), Key: fmt.Sprint(i % 2)}
		if i%2 == 0 {
			assert.NoError(t, q.Publish(t.Context(), m))
			return
		}
		defer cancelled.Done()
		if err := q.Publish(brief, m); err != nil {
			assert.ErrorIs(t, err, context.Canceled)
			assert.False(t, settle.IsPermanent(err))
		}
		copy(m.Body, "lost")
	})
	assert.Equal(t, callers/2, One[int](t, c.DB, "SELECT count(*) FROM jobs WHERE msg_key = '0'"))
	assert.Equal(t, 1, One[int](t, c.DB, "SELECT count(DISTINCT payload) FROM jobs"))
}

// sharedCommitStaysUnconfirmed cancels a caller during a shared commit. The cause is a permanent error,
// as in an errgroup whose other publish was rejected.
func sharedCommitStaysUnconfirmed(t *testing.T, open func() Client) {
	c := open()
	if c.DB.OneWriter {
		t.Skip("a shared transaction cannot start while another is held up")
	}
	s := watch(c.DB)
	q := Create(t, c.DB, mainQueue)
	require.NoError(t, q.Publish(t.Context(), settle.Message{}))
	type callerKey struct{}
	ctx, cancel := context.WithCancelCause(context.WithValue(t.Context(), callerKey{}, true))
	var callers sync.WaitGroup
	defer callers.Wait()
	defer cancel(nil)
	shared := make(chan bool)
	hold := func(tx context.Context) {
		select {
		case shared <- tx.Value(callerKey{}) == nil:
		case <-tx.Done():
		}
		<-tx.Done()
	}
	s.before.Store(&hold)
	for range 32 { // the first callers get transactions of their own
		result := make(chan error, 1)
		callers.Go(func() { result <- q.Publish(ctx, numbered(2)...) })
		if !await(t, shared) {
			continue
		}
		cancel(settle.Permanent(assert.AnError))
		assert.ErrorIs(t, await(t, result), settle.ErrUnconfirmed)
		return
	}
	t.Fatal("no transaction was shared")
}

// sharedCommitPassesLockedRows checks that rows which wait for an open transaction, on an index of
// the user's, do not hold up the callers that were grouped with them.
func sharedCommitPassesLockedRows(t *testing.T, open func() Client) {
	c := open()
	if c.DB.Dialect.Name() != "postgres" {
		t.Skip("a wait for the index blocks other inserts in the database itself")
	}
	s := watch(c.DB)
	Create(t, c.DB, mainQueue)
	Exec(t, c.DB, "CREATE UNIQUE INDEX one_key ON jobs (msg_key)")
	q := engine.NewQueue(c.DB, mainQueue)
	holder := open()
	require.NoError(t, q.Publish(t.Context(), settle.Message{}))
	tx := holder.Begin(t)
	require.NoError(t, engine.NewQueue(holder.DB, mainQueue).PublishIn(t.Context(), tx.Execer, settle.Message{Key: "7"}, settle.Message{Key: "15"}))
	s.slowCommits()
	const callers = 24
	results := make(chan error, callers)
	go concurrently(callers, func(i int) { results <- q.Publish(t.Context(), settle.Message{Key: strconv.Itoa(i)}) })
	for i := range callers {
		if i == callers-2 {
			require.NoError(t, tx.Rollback())
		}
		assert.NoError(t, await(t, results))
	}
	assert.Equal(t, callers+1, One[int](t, c.DB, "SELECT count(*) FROM jobs"))
}
