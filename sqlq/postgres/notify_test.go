package postgres

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// waiting opens a consumer with a poll of an hour and waits until it listens and waits.
func waiting(t *testing.T, h home, db *DB, table sqlq.Table, poll time.Duration) (got chan string) {
	t.Helper()
	listener := openURL(t, with(h.url, "application_name", "listener_"+sqltest.One[string](t, &db.db, "SELECT current_schema()")), Options{Notify: true, Poll: poll})
	c := sqltest.Open(t, listener.Queue(table), settle.Registration{Workers: 4}) // what it has received stays in work
	got = make(chan string, 10)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			buf := make([]*settle.Delivery, 1)
			n, err := c.Receive(ctx, buf)
			if err != nil {
				return
			}
			if n > 0 {
				got <- string(buf[0].Body)
			}
		}
	}()
	t.Cleanup(func() { cancel(); <-done })
	listens(t, db)
	return got
}

// listens waits until somebody listens and has nothing else to do: the last look was the consumer's own, or that for all queues of the table.
func listens(t *testing.T, db *DB) {
	t.Helper()
	sqltest.Eventually(t, &db.db, true, `SELECT count(*) FILTER (WHERE query LIKE 'LISTEN%') > 0 AND count(*) FILTER (WHERE state = 'active') = 0
		AND count(*) FILTER (WHERE query LIKE '%settle_a%' OR query LIKE '%json%') > 0 FROM pg_stat_activity WHERE application_name = 'listener_' || current_schema()`)
}

func hears(t *testing.T, got chan string, want string) {
	t.Helper()
	select {
	case body := <-got:
		require.Equal(t, want, body)
	case <-time.After(deadline):
		t.Fatal("nobody was woken")
	}
}

// With a poll of an hour, what other processes publish wakes a consumer that listens.
func TestAConsumerIsWokenByOtherProcesses(t *testing.T) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		h := home{url: db.Pool().Config().ConnString()}
		publisher := h.open(t, Options{Notify: true}).Queue(q.Table())
		got := waiting(t, h, db, q.Table(), time.Hour)
		sqltest.Publish(t, publisher, "a")
		hears(t, got, "a")

		tx, err := db.Pool().Begin(t.Context())
		require.NoError(t, err)
		require.NoError(t, publisher.PublishTx(t.Context(), tx, settle.Message{Body: []byte("b")}))
		require.NoError(t, tx.Commit(t.Context()))
		hears(t, got, "b")

		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload) VALUES ('main', 'c')")
		sqltest.Exec(t, &db.db, "SELECT pg_notify($1, 'main')", q.Channel())
		hears(t, got, "c")
	})
}

// After its connection was lost a listener listens again, and looks for what it did not hear of.
func TestAListenerComesBack(t *testing.T) {
	h := newHome(t, "postgres")
	db := h.open(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	got := waiting(t, h, db, q.Table(), time.Hour)
	sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload) VALUES ('main', 'unheard')")
	sqltest.Exec(t, &db.db, "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name = 'listener_' || current_schema() AND query LIKE 'LISTEN%'")
	hears(t, got, "unheard")
	listens(t, db)
	sqltest.Publish(t, h.open(t, Options{Notify: true}).Queue(q.Table()), "heard")
	hears(t, got, "heard")
}

// Notifications are bounded: those of one queue go together for as long as NotifyEvery.
func TestNotificationsAreBounded(t *testing.T) {
	h := newHome(t, "postgres")
	publisher := h.open(t, Options{Notify: true, NotifyEvery: time.Hour})
	q := newQueue(t, publisher, sqlq.Standard("jobs", "main"))
	listener, err := publisher.Pool().Acquire(t.Context())
	require.NoError(t, err)
	defer listener.Release()
	_, err = listener.Exec(t.Context(), "LISTEN "+quote(q.Channel()))
	require.NoError(t, err)
	var heard atomic.Int64
	sqltest.Publish(t, q, "a", "b", "c")
	n, err := listener.Conn().WaitForNotification(t.Context())
	require.NoError(t, err)
	assert.Equal(t, "main", n.Payload)
	for range 50 {
		sqltest.Publish(t, q, "x")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := listener.Conn().WaitForNotification(ctx); err == nil {
		heard.Add(1)
	}
	assert.Zero(t, heard.Load(), "the next may come in an hour")
}

// A transaction that publishes tells others at its commit. Of those that come at once one does: commits with a notification go one at a time. For the
// others together one goes by itself.
func TestATransactionTellsOthersAtItsCommit(t *testing.T) {
	h := newHome(t, "postgres")
	publisher := h.open(t, Options{Notify: true, NotifyEvery: time.Hour})
	q := newQueue(t, publisher, sqlq.Standard("jobs", "main"))
	listener, err := publisher.Pool().Acquire(t.Context())
	require.NoError(t, err)
	defer listener.Release()
	_, err = listener.Exec(t.Context(), "LISTEN "+quote(q.Channel()))
	require.NoError(t, err)
	for range 3 {
		tx, err := publisher.Pool().Begin(t.Context())
		require.NoError(t, err)
		require.NoError(t, q.PublishTx(t.Context(), tx, settle.Message{}, settle.Message{To: "other"}))
		require.NoError(t, tx.Commit(t.Context()))
	}
	sqltest.Exec(t, &publisher.db, "SELECT pg_notify($1, 'the last')", q.Channel())
	var told []string
	for len(told) == 0 || told[len(told)-1] != "the last" {
		n, err := listener.Conn().WaitForNotification(t.Context())
		require.NoError(t, err)
		told = append(told, n.Payload)
	}
	require.LessOrEqual(t, len(told), 5)
	slices.Sort(told)
	assert.Equal(t, []string{morePrefix + "main", morePrefix + "other", "the last"}, slices.Compact(told))
}

// Who hears of one transaction finds those as well that commit a little later without telling.
func TestTheTransactionsBehindOneThatTells(t *testing.T) {
	h := newHome(t, "postgres")
	db := h.open(t, Options{Notify: true, NotifyEvery: time.Hour})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	got := waiting(t, h, db, q.Table(), time.Hour)
	var txs []pgx.Tx
	for _, body := range []string{"tells", "does not"} {
		tx, err := db.Pool().Begin(t.Context())
		require.NoError(t, err)
		require.NoError(t, q.PublishTx(t.Context(), tx, settle.Message{Body: []byte(body)}))
		txs = append(txs, tx)
	}
	require.NoError(t, txs[0].Commit(t.Context()))
	hears(t, got, "tells")
	require.NoError(t, txs[1].Commit(t.Context()))
	hears(t, got, "does not")
}

// Nobody listens, and nobody is told, if that was not asked for.
func TestWithoutNotifyNobodyListens(t *testing.T) {
	h := newHome(t, "postgres")
	db := openURL(t, h.url, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	c := sqltest.Open(t, q, settle.Registration{})
	sqltest.Publish(t, q, "a")
	sqltest.Receive(t, c, 1)
	assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM pg_stat_activity WHERE application_name = current_schema() AND query ILIKE 'LISTEN%'"))
}

func TestChannelsAreNotCut(t *testing.T) {
	db := fresh(t, Options{})
	long := sqlq.Standard("a_table_with_a_name_that_is_as_long_as_the_server_keeps_1234567", "main")
	a, b := db.Queue(long), db.Queue(sqlq.Standard(long.Name[:62]+"8", "main"))
	assert.LessOrEqual(t, len(a.Channel()), 63)
	assert.NotEqual(t, a.Channel(), b.Channel())
	assert.Equal(t, "settle:jobs", db.Queue(sqlq.Standard("jobs", "main")).Channel())
}

// What a consumer gives back as it closes is free for others at once.
func TestWhatAClosingConsumerGivesBackIsHeardOf(t *testing.T) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		h := home{url: db.Pool().Config().ConnString()}
		sqltest.Publish(t, q, "a")
		theirs, err := Open(h.url, Options{Notify: true})
		require.NoError(t, err)
		c, err := theirs.Queue(q.Table()).Open(t.Context(), sqltest.Registration(settle.Registration{}))
		require.NoError(t, err)
		sqltest.Receive(t, c, 1)
		poll := time.Hour
		if !sqltest.Leased(q.Table()) { // the server may see a moment after the notification that the connection with the lock has gone
			poll = time.Second
		}
		got := waiting(t, h, db, q.Table(), poll)
		require.NoError(t, c.Close(t.Context()))
		require.NoError(t, theirs.Close())
		hears(t, got, "a")
	})
}

// Looks at the table may be rare while a connection listens, unless the user has said how often they come.
func TestWhoListensHears(t *testing.T) {
	h := newHome(t, "postgres")
	config, err := pgxpool.ParseConfig(with(h.url, "application_name", "hearing"))
	require.NoError(t, err)
	var away atomic.Bool
	config.BeforeConnect = func(context.Context, *pgx.ConnConfig) error {
		if away.Load() {
			return errors.New("away")
		}
		return nil
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	for _, o := range []Options{{Notify: true}, {Notify: true, Poll: time.Second}} {
		db, err := Wrap(pool, o)
		require.NoError(t, err)
		t.Cleanup(func() { _ = db.Close() })
		q := newQueue(t, db, sqlq.Standard("jobs", "main"))
		assert.False(t, db.notifier.Hears())
		sqltest.Open(t, q, settle.Registration{})
		require.Eventually(t, db.notifier.listening.Load, deadline, time.Millisecond)
		assert.Equal(t, o.Poll == 0, db.notifier.Hears())
		away.Store(true)
		sqltest.Exec(t, &h.open(t, Options{}).db, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'hearing' AND query LIKE 'LISTEN%'")
		require.Eventually(t, func() bool { return !db.notifier.listening.Load() }, deadline, time.Millisecond)
		away.Store(false)
		require.Eventually(t, db.notifier.listening.Load, deadline, time.Millisecond)
	}
}

// A transaction is told of although the one that took the notification with it is rolled back.
func TestATransactionIsToldOfThoughTheOneBeforeItIsRolledBack(t *testing.T) {
	h := newHome(t, "postgres")
	publisher := h.open(t, Options{Notify: true, NotifyEvery: time.Minute})
	q := newQueue(t, publisher, sqlq.Standard("jobs", "main"))
	got := waiting(t, h, publisher, q.Table(), time.Hour)
	first, err := publisher.Pool().Begin(t.Context())
	require.NoError(t, err)
	require.NoError(t, q.PublishTx(t.Context(), first, settle.Message{Body: []byte("a")}))
	second, err := publisher.Pool().Begin(t.Context())
	require.NoError(t, err)
	require.NoError(t, q.PublishTx(t.Context(), second, settle.Message{Body: []byte("b")}))
	require.NoError(t, second.Commit(t.Context()))
	require.NoError(t, first.Rollback(t.Context()))
	hears(t, got, "b")
}

// Who listens looks so seldom that the pool would ping before each look, and so double what an idle table costs.
func TestALookIsNotPingedFor(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	table := newQueue(t, db, sqlq.Standard("jobs", "main")).Table()
	config := db.pool.Config()
	should := config.ShouldPing
	var spared atomic.Int64
	config.ShouldPing = func(ctx context.Context, p pgxpool.ShouldPingParams) bool {
		pings := should(ctx, p)
		if !pings && p.IdleDuration > time.Second {
			spared.Add(1)
			_ = p.Conn.PgConn().Conn().Close() // as if it had broken meanwhile
		}
		return pings
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	listener, err := Wrap(pool, Options{Notify: true})
	require.NoError(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	const queues = 20
	var handled atomic.Int64
	named := func(i int) sqlq.Table { return sqlq.Standard(table.Name, strconv.Itoa(i)) }
	sqltest.Serve(t, func(rt *settle.Runtime) {
		for i := range queues {
			rt.Handle(listener.Queue(named(i)), func(context.Context, *settle.Delivery) settle.Outcome {
				handled.Add(1)
				return settle.Ack()
			}, settle.Options{})
		}
	})
	require.Eventually(t, func() bool { return spared.Load() > 0 }, deadline, 10*time.Millisecond)
	for i := range queues {
		sqltest.Publish(t, db.Queue(named(i)), "of which nobody tells")
	}
	require.Eventually(t, func() bool { return handled.Load() == queues }, deadline, 10*time.Millisecond, "a look over a broken connection is made again")
}
