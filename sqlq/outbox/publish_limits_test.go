package outbox_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file tests the limits of the relay's calls and statements.

// embeddingPublisher is a slow custom publisher with the methods of a broker's.
type embeddingPublisher struct {
	*rabbit.Publisher

	mu          sync.Mutex // guards the fields below
	calls, most int
}

func (p *embeddingPublisher) Publish(ctx context.Context, _ ...settle.Message) error {
	p.count(1)
	defer p.count(-1)
	ctxtime.Sleep(ctx, 1500*time.Millisecond)
	return nil
}

func (p *embeddingPublisher) count(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls += n
	p.most = max(p.most, p.calls)
}

func TestRelay_LimitsTheCallsOfAPublisherThatEmbedsABrokers(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inSQLite, inPostgres}, func(t *testing.T, s store) {
		s.onFakeClock(t, func(t *testing.T, s store) {
			db, box, _ := standard(t, s)
			var msgs []settle.Message
			for i := range 24 {
				msgs = append(msgs, settle.Message{To: fmt.Sprint(i % 8)})
			}
			db.record(t, box, msgs...)
			p := &embeddingPublisher{Publisher: new(rabbit.Publisher)}
			stop := start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Batch: 4})
			awaitCounts(t, box, outbox.Counts{})
			stop()
			assert.Equal(t, map[string]int{inSQLite: 1, inPostgres: 4}[s.kind], p.most)
		})
	})
}

// unmarkedPublisher is a custom Publisher with the Destination method of a broker's.
type unmarkedPublisher struct{ settle.Publisher }

func (unmarkedPublisher) Destination() settle.Place { return settle.Place{} }

func TestRelay_LimitsTheCallsOfAPublisherWithADestinationMethod(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, _ := standard(t, newStore(t, inSQLite))
		db.record(t, box, settle.Message{To: "emails"}, settle.Message{To: "reports"})
		p := new(fakePublisher)
		stop := start(t, &outbox.Relay{Box: box, Publisher: unmarkedPublisher{p}})
		p.await(t, 2)
		stop()
		assert.Equal(t, 1, p.calls)
	})
}

func TestRelay_ParksABatchWithOneStatement(t *testing.T) {
	t.Parallel()
	newStore(t, inPostgres).onFakeClock(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		db.exec(t, "CREATE TABLE updates (n integer)")
		db.exec(t, "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO updates VALUES (1); RETURN NULL; END'")
		db.exec(t, "CREATE TRIGGER note AFTER UPDATE OF reason ON outbox_relay FOR EACH STATEMENT EXECUTE FUNCTION note()")
		db.record(t, box, texts(100, "m")...)
		stop := start(t, &outbox.Relay{Box: box, Publisher: twoQueues(new(fakePublisher), new(fakePublisher))})
		require.Eventually(t, func() bool { return log.count(outbox.EventParked) == 100 }, sqltest.Deadline, time.Second)
		stop()
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM updates"))
	})
}

// Two records make each statement one for many rows.
func TestRelay_DefersAndParksBatchesOnEveryDatabase(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		s.onFakeClock(t, func(t *testing.T, s store) {
			db, box, log := standard(t, s)
			db.record(t, box, settle.Message{To: "reports"}, settle.Message{To: "reports"})
			reports := &fakePublisher{answer: func(settle.Message) error { return errBroken }}
			start(t, &outbox.Relay{Box: box, Publisher: twoQueues(new(fakePublisher), reports), Done: outbox.OnConfirm, Lease: lease, MaxSends: 3})
			ctxtime.Sleep(t.Context(), time.Second)
			require.Empty(t, log.of(outbox.EventParked))
			require.Equal(t, 2, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay WHERE reason = 'broken'"))

			began := time.Now()
			db.record(t, box, settle.Message{To: "emails"})
			awaitCounts(t, box, outbox.Counts{SetAside: 2})
			assert.Len(t, log.of(outbox.EventParked), 6)
			assert.InDelta(t, ((1 + 2 + 3) * lease).Seconds(), time.Since(began).Seconds(), lease.Seconds())
		})
	})
}
