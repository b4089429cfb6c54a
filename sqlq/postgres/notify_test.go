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
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// startListener opens a consumer with Notify and the given poll interval, and waits until it is
// idle. The bodies that it receives are sent to got.
func startListener(t *testing.T, h home, db *DB, table sqlq.Table, poll time.Duration) (got chan string) {
	t.Helper()
	listener := openURL(t, withParam(h.url, "application_name", "listener_"+sqltest.One[string](t, &db.db, "SELECT current_schema()")), Options{Notify: true, Poll: poll})
	got = receiveBodies(t, listener.Queue(table))
	awaitListening(t, db)
	return got
}

// receiveBodies opens a consumer, and sends the bodies that it receives to got.
func receiveBodies(t *testing.T, q *Queue) (got chan string) {
	t.Helper()
	c := sqltest.Open(t, q, settle.Registration{Workers: 4}) // received messages stay in flight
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
	return got
}

// awaitListening waits until the listener has run LISTEN, has polled and has no active query. The
// poll is either the consumer's own or the shared poll of the table.
func awaitListening(t *testing.T, db *DB) {
	t.Helper()
	sqltest.Eventually(t, &db.db, true, `SELECT count(*) FILTER (WHERE query LIKE 'LISTEN%') > 0 AND count(*) FILTER (WHERE state = 'active') = 0
		AND count(*) FILTER (WHERE query LIKE '%settle_a%' OR query LIKE '%json%') > 0 FROM pg_stat_activity WHERE application_name = 'listener_' || current_schema()`)
}

func requireReceived(t *testing.T, got chan string, want string) {
	t.Helper()
	select {
	case body := <-got:
		require.Equal(t, want, body)
	case <-time.After(deadline):
		t.Fatal("the consumer was not woken")
	}
}

// The poll interval is an hour, so only a notification can deliver the messages in time.
func TestNotify_WakesConsumerInOtherProcess(t *testing.T) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		h := home{url: db.Pool().Config().ConnString()}
		publisher := h.open(t, Options{Notify: true}).Queue(q.Table())
		got := startListener(t, h, db, q.Table(), time.Hour)
		sqltest.Publish(t, publisher, "a")
		requireReceived(t, got, "a")

		tx, err := db.Pool().Begin(t.Context())
		require.NoError(t, err)
		require.NoError(t, publisher.In(tx).Publish(t.Context(), settle.Message{Body: []byte("b")}))
		require.NoError(t, tx.Commit(t.Context()))
		requireReceived(t, got, "b")

		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload) VALUES ('main', 'c')")
		sqltest.Exec(t, &db.db, "SELECT pg_notify($1, 'main')", q.Channel())
		requireReceived(t, got, "c")
	})
}

func TestNotify_ListenerReconnectsAndPolls(t *testing.T) {
	h := newHome(t, "postgres")
	db := h.open(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	got := startListener(t, h, db, q.Table(), time.Hour)
	sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload) VALUES ('main', 'unheard')")
	sqltest.Exec(t, &db.db, "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name = 'listener_' || current_schema() AND query LIKE 'LISTEN%'")
	requireReceived(t, got, "unheard")
	awaitListening(t, db)
	sqltest.Publish(t, h.open(t, Options{Notify: true}).Queue(q.Table()), "heard")
	requireReceived(t, got, "heard")
}

func TestNotify_SendsOnePerNotifyEvery(t *testing.T) {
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
	assert.Zero(t, heard.Load(), "the next notification is due in an hour")
}

// PostgreSQL serializes commits that notify, so only one of several transactions in an interval
// carries the notification. The others share one that is sent separately.
func TestNotify_OnlyOneTransactionNotifiesPerInterval(t *testing.T) {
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
		require.NoError(t, q.In(tx).Publish(t.Context(), settle.Message{}, settle.Message{To: "other"}))
		require.NoError(t, tx.Commit(t.Context()))
	}
	sqltest.Exec(t, &publisher.db, "SELECT pg_notify($1, 'the last')", q.Channel())
	var payloads []string
	for len(payloads) == 0 || payloads[len(payloads)-1] != "the last" {
		n, err := listener.Conn().WaitForNotification(t.Context())
		require.NoError(t, err)
		payloads = append(payloads, n.Payload)
	}
	require.LessOrEqual(t, len(payloads), 5)
	slices.Sort(payloads)
	assert.Equal(t, []string{morePrefix + "main", morePrefix + "other", "the last"}, slices.Compact(payloads))
}

func TestNotify_ListenerFindsLaterSilentCommits(t *testing.T) {
	h := newHome(t, "postgres")
	db := h.open(t, Options{Notify: true, NotifyEvery: time.Hour})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	got := startListener(t, h, db, q.Table(), time.Hour)
	var txs []pgx.Tx
	for _, body := range []string{"tells", "does not"} {
		tx, err := db.Pool().Begin(t.Context())
		require.NoError(t, err)
		require.NoError(t, q.In(tx).Publish(t.Context(), settle.Message{Body: []byte(body)}))
		txs = append(txs, tx)
	}
	require.NoError(t, txs[0].Commit(t.Context()))
	requireReceived(t, got, "tells")
	require.NoError(t, txs[1].Commit(t.Context()))
	requireReceived(t, got, "does not")
}

func TestNotify_IsOffByDefault(t *testing.T) {
	h := newHome(t, "postgres")
	db := openURL(t, h.url, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	c := sqltest.Open(t, q, settle.Registration{})
	sqltest.Publish(t, q, "a")
	sqltest.Receive(t, c, 1)
	assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM pg_stat_activity WHERE application_name = current_schema() AND query ILIKE 'LISTEN%'"))
}

func TestChannel_FitsIdentifierLimit(t *testing.T) {
	db := fresh(t, Options{})
	long := sqlq.Standard("a_table_with_a_name_that_is_as_long_as_the_server_keeps_1234567", "main")
	a := db.Queue(long)
	b := db.Queue(sqlq.Standard(long.Name[:62]+"8", "main"))
	assert.LessOrEqual(t, len(a.Channel()), 63)
	assert.NotEqual(t, a.Channel(), b.Channel())
	assert.Equal(t, "settle:jobs", db.Queue(sqlq.Standard("jobs", "main")).Channel())
}

func TestNotify_AnnouncesRowsReleasedAtClose(t *testing.T) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		h := home{url: db.Pool().Config().ConnString()}
		sqltest.Publish(t, q, "a")
		theirs, err := Open(h.url, Options{Notify: true})
		require.NoError(t, err)
		c, err := theirs.Queue(q.Table()).Open(t.Context(), sqltest.Registration(settle.Registration{}))
		require.NoError(t, err)
		sqltest.Receive(t, c, 1)
		poll := time.Hour
		if !sqltest.Leased(q.Table()) { // the server may release the lock slightly after the notification
			poll = time.Second
		}
		got := startListener(t, h, db, q.Table(), poll)
		require.NoError(t, c.Close(t.Context()))
		require.NoError(t, theirs.Close())
		requireReceived(t, got, "a")
	})
}

func TestNotify_SlowsPollingOnlyWithDefaultPoll(t *testing.T) {
	h := newHome(t, "postgres")
	config, err := pgxpool.ParseConfig(withParam(h.url, "application_name", "hearing"))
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

func TestNotify_SurvivesRollbackOfNotifyingTransaction(t *testing.T) {
	h := newHome(t, "postgres")
	publisher := h.open(t, Options{Notify: true, NotifyEvery: time.Minute})
	q := newQueue(t, publisher, sqlq.Standard("jobs", "main"))
	got := startListener(t, h, publisher, q.Table(), time.Hour)
	first, err := publisher.Pool().Begin(t.Context())
	require.NoError(t, err)
	require.NoError(t, q.In(first).Publish(t.Context(), settle.Message{Body: []byte("a")}))
	second, err := publisher.Pool().Begin(t.Context())
	require.NoError(t, err)
	require.NoError(t, q.In(second).Publish(t.Context(), settle.Message{Body: []byte("b")}))
	require.NoError(t, second.Commit(t.Context()))
	require.NoError(t, first.Rollback(t.Context()))
	requireReceived(t, got, "b")
}

// A listening consumer polls so rarely that the pool would ping before every poll, which would
// double the cost of an idle table.
func TestNotify_PollSkipsPoolPing(t *testing.T) {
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
			_ = p.Conn.PgConn().Conn().Close() // simulate a connection that broke while idle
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
	require.Eventually(t, func() bool { return handled.Load() == queues }, deadline, 10*time.Millisecond, "a poll on a broken connection is repeated")
}
