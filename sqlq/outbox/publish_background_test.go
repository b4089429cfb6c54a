package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/outbox"
)

// namedQueue is a queue for ByQueue.
type namedQueue struct {
	settle.Publisher
	name string
}

func (q namedQueue) Place() settle.Place { return settle.Place{Queue: q.name} }

func twoQueues(emails, reports settle.Publisher) settle.Publisher {
	return outbox.ByQueue(namedQueue{emails, "emails"}, namedQueue{reports, "reports"})
}

type markedPublisher struct {
	backend.ExactType[markedPublisher]
	settle.Publisher
}

// brokerPublisher makes p look like the Publisher of a broker, which serves all queues.
func brokerPublisher(p settle.Publisher) settle.Publisher { return &markedPublisher{Publisher: p} }

func silence(ctx context.Context, _ ...settle.Message) error {
	<-ctx.Done()
	return ctx.Err()
}

var errNoExchange = &settle.ConfigError{Source: "broker", Reason: "no exchange"}

func TestRelay_FailingQueueDelaysNoOther(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	failAfter := func(d time.Duration, err error) publishFunc {
		return func(ctx context.Context, _ ...settle.Message) error {
			ctxtime.Sleep(ctx, d)
			return err
		}
	}
	for name, c := range map[string]struct {
		reports publishFunc
		plain   bool
		backlog int
	}{
		"silent":                  {reports: silence},
		"silent without ByQueue":  {reports: silence, plain: true},
		"silent with a backlog":   {reports: silence, backlog: 200},
		"blocked with a backlog":  {reports: failAfter(0, settle.ErrBlocked), backlog: 200},
		"full":                    {reports: failAfter(900*time.Millisecond, errors.New("nack"))},
		"missing":                 {reports: failAfter(3*time.Second, errNoExchange)},
		"missing without ByQueue": {reports: failAfter(3*time.Second, errNoExchange), plain: true},
	} {
		t.Run(name, func(t *testing.T) {
			eachStore(t, func(t *testing.T, s store) {
				s.onFakeClock(t, func(t *testing.T, s store) {
					db, box, log := standard(t, s)
					emails := new(fakePublisher)
					p := twoQueues(emails, c.reports)
					if c.plain {
						p = brokerPublisher(p)
					}
					report := settle.Message{To: "reports", Body: []byte("report")}
					db.record(t, box, slices.Repeat([]settle.Message{report}, c.backlog)...)
					start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Batch: 32})
					for second := range 20 {
						email := settle.Message{To: "emails", Key: fmt.Sprint(second), Body: []byte("email")}
						recorded := time.Now()
						db.record(t, box, report, email)
						ctxtime.Sleep(t.Context(), time.Second)
						if second >= 4 {
							sent := emails.copies()
							require.Len(t, sent, second+1)
							require.Less(t, sent[second].at.Sub(recorded), 700*time.Millisecond)
						}
					}
					assert.Empty(t, log.of(outbox.EventDeadLettered))
				})
			})
		})
	}
}

func TestRelay_SlowDestinationAmongManyDelaysNoOther(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const destinations = 20
		db, box, _ := standard(t, newStore(t, inSQLite))
		broker := new(fakePublisher)
		start(t, &outbox.Relay{Box: box, Publisher: brokerPublisher(publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			if msgs[0].To == "reports" {
				ctxtime.Sleep(ctx, 10*time.Second)
			}
			return broker.Publish(ctx, msgs...)
		}))})
		for i := range destinations {
			db.record(t, box, settle.Message{To: fmt.Sprint(i)})
		}
		broker.await(t, destinations)
		db.record(t, box, settle.Message{To: "reports"})
		ctxtime.Sleep(t.Context(), 100*time.Millisecond)
		db.record(t, box, settle.Message{To: "emails"})
		ctxtime.Sleep(t.Context(), 2*time.Second)
		assert.Len(t, broker.copies(), destinations+1)
	})
}

func TestRelay_LimitsTheRecordsThatWaitForASilentQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const batch = 8
		db, box, _ := standard(t, newStore(t, inSQLite))
		var offered atomic.Int64
		reports := publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			offered.Add(int64(len(msgs)))
			return silence(ctx)
		})
		db.record(t, box, slices.Repeat([]settle.Message{{To: "reports"}}, 10*batch)...)
		db.record(t, box, settle.Message{To: "emails"})
		emails := new(fakePublisher)
		start(t, &outbox.Relay{Box: box, Publisher: twoQueues(emails, reports), Batch: batch, PublishTimeout: time.Hour})
		emails.await(t, 1)
		assert.EqualValues(t, batch, offered.Load())
	})
}

// The keys span both queues, whose calls are slow or fail at random.
func TestRelay_KeepsKeyOrderInTheBackground(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, _ := standard(t, newStore(t, inSQLite))
		broker := new(fakePublisher)
		queue := publishFunc(func(ctx context.Context, msgs ...settle.Message) error {
			switch rand.N(12) {
			case 0:
				return silence(ctx)
			case 1:
				return settle.ErrBlocked
			case 2, 3:
				ctxtime.Sleep(ctx, 1500*time.Millisecond)
			}
			return broker.Publish(ctx, msgs...)
		})
		want := make(map[string][]string)
		var msgs []settle.Message
		for i := range 80 {
			m := settle.Message{To: []string{"emails", "reports"}[rand.N(2)], Key: fmt.Sprint(rand.N(8)), Body: fmt.Append(nil, i)}
			msgs = append(msgs, m)
			want[m.Key] = append(want[m.Key], string(m.Body))
		}
		db.record(t, box, msgs...)
		for range 2 {
			start(t, &outbox.Relay{Box: box, Publisher: twoQueues(queue, queue), Batch: 10, Lease: lease, PublishTimeout: 2 * time.Second})
		}
		require.Eventually(t, func() bool { return len(broker.copies()) >= len(msgs) }, 20*time.Minute, time.Second)
		got := make(map[string][]string)
		for _, c := range broker.copies() {
			got[c.Key] = append(got[c.Key], string(c.Body))
		}
		assert.Equal(t, want, got)
	})
}

// Each of the two large bodies is read and published separately.
func TestRelay_KeepsKeyOrderAcrossLargeRecords(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, _ := standard(t, newStore(t, inSQLite))
		for _, id := range []string{"first", "second"} {
			db.record(t, box, settle.Message{ID: id, To: "orders", Key: "one", Body: make([]byte, 9<<20)})
		}
		var tried atomic.Bool
		p := &fakePublisher{answer: func(settle.Message) error {
			if tried.Swap(true) {
				return nil
			}
			return errors.New("the queue is full")
		}}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		assert.Equal(t, "first", p.await(t, 2)[0].ID)
	})
}
