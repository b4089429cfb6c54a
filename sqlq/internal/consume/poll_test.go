package consume

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// fakeBell is a Bell that implements only Hears.
type fakeBell struct {
	database.Bell
	hears bool
}

func (h *fakeBell) Hears() bool { return h.hears }

// A poll that finds an unannounced row restores fast polling for fastPollWindow.
func TestPoll_SlowsDownWhileNotificationsWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &database.Database{Poll: 500 * time.Millisecond}
		bell := &fakeBell{hears: true}
		shared := registryOf(&database.Shared{Bell: bell})
		assert.Equal(t, db.Poll, registryOf(&database.Shared{}).pollInterval(db), "no notifications are configured")
		assert.Equal(t, database.NotifiedPoll, shared.pollInterval(db))
		bell.hears = false
		assert.Equal(t, db.Poll, shared.pollInterval(db), "the listener is down")
		shared.noteUnannounced()
		bell.hears = true
		assert.Equal(t, database.NotifiedPoll, shared.pollInterval(db), "a row found while the listener is down does not count as unannounced")
		shared.noteUnannounced()
		assert.Equal(t, db.Poll, shared.pollInterval(db))
		time.Sleep(fastPollWindow)
		assert.Equal(t, database.NotifiedPoll, shared.pollInterval(db))
		db.Poll = time.Hour
		assert.Equal(t, time.Hour, shared.pollInterval(db))
	})
}

// stubDB answers each query by calling a function.
type stubDB struct {
	driver.DB
	answer func(context.Context) error
}

func (a stubDB) Query(ctx context.Context, _ string, _ ...any) (driver.Rows, error) {
	return nil, a.answer(ctx)
}

// fakeDialect recognizes no error.
type fakeDialect struct{ schema.Dialect }

func (fakeDialect) Taken(error) bool                                   { return false }
func (fakeDialect) Again(error) bool                                   { return false }
func (fakeDialect) Answer(error) (answer schema.Answer, reason string) { return answer, reason }

// noReplyDialect treats every error as a missing reply from the server.
type noReplyDialect struct{ fakeDialect }

func (noReplyDialect) Answer(error) (schema.Answer, string) { return schema.Away, "" }

func newTestPoller(poll time.Duration, n int, answer func(context.Context) error) *tablePoller {
	r := &tablePoller{db: &database.Database{DB: stubDB{answer: answer}, Dialect: noReplyDialect{}, Poll: poll}, shared: registryOf(&database.Shared{}), ask: &schema.Statement{}, consumers: make(map[*consumer]bool)}
	for range n {
		c := &core{queue: &Queue{DB: r.db}}
		r.consumers[&consumer{session: &session{settler: &settler{core: c}}, sleeper: newSleeper()}] = true
	}
	return r
}

// If the shared poll times out, every consumer polls for itself. If the server is unreachable, only
// one consumer does.
func TestPoller_FallsBackWhenSharedPollFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, answer := range map[int]func(context.Context) error{
			3: func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
			1: func(context.Context) error { return errors.New("away") },
		} {
			r := newTestPoller(time.Second, 3, answer)
			assert.Len(t, r.dueConsumers(r.idle(), 0, schema.HoldGroup), want)
		}
	})
}

// A poll that skips the pool's ping may get a dead connection, so it is repeated with the ping.
func TestPoller_RepeatsPollThatSkippedPing(t *testing.T) {
	for hears, want := range map[bool][]bool{true: {true, false}, false: {false}} {
		var spared []bool
		r := newTestPoller(time.Second, 1, func(ctx context.Context) error {
			spared = append(spared, driver.Repeated(ctx))
			return errors.New("away")
		})
		r.shared.Bell = &fakeBell{hears: hears}
		r.dueConsumers(r.idle(), 0, schema.HoldGroup)
		assert.Equal(t, want, spared, "listening: %v", hears)
	}
}

// Even slow polls have a pause between them. Only a missed notification during a poll starts the
// next one immediately.
func TestPoller_IntervalStartsWhenPollEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r *tablePoller
		var ended time.Time
		var rests []time.Duration
		r = newTestPoller(time.Second, 1, func(context.Context) error {
			if !ended.IsZero() {
				rests = append(rests, time.Since(ended))
			}
			time.Sleep(1300 * time.Millisecond)
			if len(rests) == 2 {
				r.shared.Missed()
			}
			ended = time.Now()
			return errors.New("away")
		})
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()
		r.run(ctx)
		for i, rest := range rests[:3] {
			assert.Equal(t, i == 2, rest == 0, "%d: %v", i, rest)
			assert.True(t, i == 2 || rest >= r.db.Poll/2, "%d: %v", i, rest)
		}
	})
}

func TestSleeper_WithoutPollerWakesOnMissedNotification(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared := registryOf(&database.Shared{})
		s := newSleeper()
		began := time.Now()
		s.alone = true
		defer shared.join(schema.QueueKey{Table: "t"}, s)()
		time.AfterFunc(time.Second, shared.Missed)
		_, err := s.sleep(t.Context(), nil, began.Add(time.Hour))
		assert.NoError(t, err)
		assert.Equal(t, time.Second, time.Since(began))
	})
}

func TestPoller_IsSharedUnlessTenantsSeeDifferentRows(t *testing.T) {
	shares := func(sessionsVary, filtered bool) bool {
		db := &database.Database{Poll: time.Hour, SessionsVary: sessionsVary}
		state := &core{queue: &Queue{DB: db}, shared: registryOf(&database.Shared{}), stmts: &schema.Statements{DueGroups: &schema.Statement{}}, filtered: filtered}
		c := &consumer{session: &session{settler: &settler{core: state}}}
		c.poller = state.shared.pollers.join(c)
		defer state.shared.pollers.leave(t.Context(), c)
		return c.poller != nil
	}
	assert.False(t, shares(true, true))
	assert.True(t, shares(true, false), "a pool hook without row-level security")
	assert.True(t, shares(false, true), "row-level security without a pool hook")
}
