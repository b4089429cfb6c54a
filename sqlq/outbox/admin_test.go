package outbox_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// confirmed records n messages and relays them with OnConfirm, so that all of them are marked.
func confirmed(t *testing.T, db *database, box *outbox.Box, n int) {
	t.Helper()
	db.record(t, box, texts(n, "m")...)
	stop := start(t, &outbox.Relay{Box: box, Publisher: &fakePublisher{}, Done: outbox.OnConfirm})
	awaitCounts(t, box, outbox.Counts{})
	stop()
}

func TestPurge_DeletesOnlyOldMarkedRecords(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		confirmed(t, db, box, 503)
		db.record(t, box, texts(5, "waits")...)
		n, err := box.Purge(context.Background(), time.Hour)
		require.NoError(t, err)
		assert.Zero(t, n)
		n, err = box.Purge(context.Background(), 0)
		require.NoError(t, err)
		assert.EqualValues(t, 503, n)
		assert.Len(t, log.of(outbox.EventPurged), 1)
		awaitCounts(t, box, outbox.Counts{Waiting: 5})
		table := nameOf(box)
		assert.Equal(t, 5, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM "+table))
		assert.Equal(t, 5, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM "+table+"_relay"))
		_, err = box.Purge(context.Background(), -1)
		var config *settle.ConfigError
		assert.ErrorAs(t, err, &config)
	})
}

// The size of a batch follows its duration, so the count needs the fake clock.
func TestPurge_DeletesInBatches(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		s.onFakeClock(t, func(t *testing.T, s store) {
			db, box, _ := standard(t, s)
			confirmed(t, db, box, 503)
			time.Sleep(time.Second)
			c := sqltest.Count(db.Database())
			n, err := box.Purge(context.Background(), 0)
			require.NoError(t, err)
			assert.EqualValues(t, 503, n)
			assert.LessOrEqual(t, c.Calls.Load()+c.Queries.Load()+c.Begins.Load(), int64(30))
		})
	})
}

// SELECT and DELETE are enough, even if row level security forbids all updates.
func TestPurge_NeedsNoUpdatePrivilege(t *testing.T) {
	t.Parallel()
	s := newStore(t, inPostgres)
	db, box, _ := standard(t, s)
	confirmed(t, db, box, 510)
	other := db.as(t, s, "SELECT, DELETE")
	db.exec(t, "ALTER TABLE outbox ENABLE ROW LEVEL SECURITY; CREATE POLICY seen ON outbox FOR SELECT USING (true); CREATE POLICY old ON outbox FOR DELETE USING (true)")
	n, err := outbox.New(other.open(t), outbox.Standard("outbox"), new(events).options()).Purge(t.Context(), 0)
	require.NoError(t, err)
	assert.EqualValues(t, 510, n)
}

// This includes a record that was dead-lettered and marked later.
func TestRelay_PurgesRecordsOlderThanKeep(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		db.record(t, box, texts(20, "m")...)
		p := &fakePublisher{answer: func(m settle.Message) error {
			if string(m.Body) == "m0" {
				return settle.Permanent(errBroken)
			}
			return nil
		}}
		stop := start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
		awaitCounts(t, box, outbox.Counts{SetAside: 1})
		stop()
		aside, _, err := deadletter.List(context.Background(), box.DeadLetters(), deadletter.Query{})
		require.NoError(t, err)
		// The application has processed the dead letter by other means.
		first, err := box.MarkIn(context.Background(), db.Database().DB, &settle.Delivery{Headers: settle.Headers{outbox.DefaultHeader: aside[0].ID}})
		require.NoError(t, err)
		assert.True(t, first)
		awaitCounts(t, box, outbox.Counts{})
		start(t, &outbox.Relay{Box: box, Publisher: p, Keep: 100 * time.Millisecond})
		require.Eventually(t, func() bool {
			n := 0
			for _, e := range log.of(outbox.EventPurged) {
				n += e.Records
			}
			return n == 20
		}, sqltest.Deadline, 5*time.Millisecond)
	})
}

// With 30,000 marked records in the table, claims, sends, marks and purges must all use indexes.
func TestRelay_DoesNotScanMarkedRecords(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	s := newStore(t, inPostgres)
	db, box, _ := standard(t, s)
	const done = 30000
	db.exec(t, "INSERT INTO outbox (id, name, payload, processed_at) SELECT md5(n::text), 'orders', 'x', now() FROM generate_series(1, 30000) AS n")
	db.exec(t, "ANALYZE outbox")
	read := func() int {
		return sqltest.One[int](t, db.Database(), "SELECT sum(seq_tup_read)::int FROM pg_stat_user_tables WHERE schemaname = current_schema()")
	}
	before := read()
	other, err := connect(s)
	require.NoError(t, err)
	same := outbox.New(other, outbox.Standard("outbox"), new(events).options())
	db.record(t, box, texts(100, "m")...)
	handler := same.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })
	p := &fakePublisher{answer: func(m settle.Message) error {
		if len(m.Body) == 2 { // ten of them
			handler(context.Background(), &settle.Delivery{Headers: m.Headers})
		}
		return nil
	}}
	stop := start(t, &outbox.Relay{Box: same, Publisher: p, Pause: 10 * time.Millisecond, MaxSends: 2, Keep: time.Hour})
	awaitCounts(t, box, outbox.Counts{SetAside: 90})
	stop()
	require.NoError(t, other.close()) // closing the connections flushes their statistics
	require.Eventually(t, func() bool {
		return sqltest.One[int](t, db.Database(), "SELECT n_tup_upd::int FROM pg_stat_user_tables WHERE relname = 'outbox' AND schemaname = current_schema()") == 10
	}, sqltest.Deadline, 10*time.Millisecond)
	assert.Less(t, read()-before, done)
}

func TestDepth_CountsReadyDelayedAndDeadRecords(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		assert.Equal(t, settle.Place{Broker: db.Database().Dialect.Name(), Queue: nameOf(box)}, box.Place())
		later := text("later")
		later.Delay = time.Hour
		db.record(t, box, append(texts(3, "m"), later)...)
		depth := func() settle.Depth {
			d, err := box.Depth(t.Context())
			require.NoError(t, err)
			return d
		}
		require.Eventually(t, func() bool { return *depth().Age >= 10*time.Millisecond }, time.Minute, 10*time.Millisecond)
		d := depth()
		assert.Equal(t, []int{3, 1, 0, 0}, []int{*d.Ready, *d.Delayed, *d.InWork, *d.Dead})
		start(t, &outbox.Relay{Box: box, Done: outbox.OnConfirm, Publisher: &fakePublisher{answer: func(m settle.Message) error {
			if string(m.Body) == "m1" {
				return settle.Permanent(errBroken)
			}
			return nil
		}}})
		awaitCounts(t, box, outbox.Counts{Waiting: 1, SetAside: 1})
		d = depth()
		assert.Equal(t, []int{0, 1, 0, 1}, []int{*d.Ready, *d.Delayed, *d.InWork, *d.Dead})
		assert.Zero(t, *d.Age)
	})
}

// hookedDB calls do once, after the first query that returns rows.
type hookedDB struct {
	engine.DB
	do func()
}

func (m *hookedDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	rows, err := m.DB.Query(ctx, sql, args...)
	return &hookedRows{Rows: rows, m: m}, err
}

type hookedRows struct {
	engine.Rows
	m    *hookedDB
	some bool
}

func (f *hookedRows) Next() bool {
	next := f.Rows.Next()
	f.some = f.some || next
	return next
}

func (f *hookedRows) Close() error {
	err := f.Rows.Close()
	if do := f.m.do; f.some && do != nil {
		f.m.do = nil
		do()
	}
	return err
}

// Redrive runs between the SELECT and the DELETE, first of deadletter.Delete and then of Purge.
// The record must survive both.
func TestDelete_KeepsConcurrentlyResentRecord(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, log *events) {
		d := sentOne(t, db, box)
		id := d.Headers.Get(outbox.DefaultHeader)
		end := func() {
			box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errBroken) })(t.Context(), d)
		}
		again := func() {
			n, err := box.Redrive(t.Context(), id)
			assert.NoError(t, err)
			assert.EqualValues(t, 1, n)
		}
		end()
		r, err := deadletter.Delete(t.Context(), box.DeadLetters(), deadletter.Filter{Only: func(*deadletter.Letter) bool { again(); return true }}, deadletter.Options{})
		require.NoError(t, err)
		assert.Zero(t, r.Done)
		awaitCounts(t, box, outbox.Counts{Waiting: 1})

		end()
		db.Database().DB = &hookedDB{db.Database().DB, again}
		n, err := box.Purge(t.Context(), 0)
		require.NoError(t, err)
		assert.Zero(t, n)
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM "+nameOf(box)))
	})
}
