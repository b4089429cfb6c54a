package outbox_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// The messages arrive unchanged, except for the header with the record id.
func TestRelay_SendsOnlyCommittedRecords(t *testing.T) {
	t.Parallel()
	onStoresIn(t, nil, allKinds, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		tx, err := db.begin(context.Background())
		require.NoError(t, err)
		require.NoError(t, box.Record(context.Background(), tx, text("undone")))
		require.NoError(t, tx.rollback())

		full := settle.Message{
			ID: "m-1", To: "orders", Key: "customer", Body: []byte("full"), Priority: 7, CorrelationID: "request 7", Type: "order.created", ContentType: "text/plain",
			Headers: settle.Headers{"tenant": "a", "count": int64(3), outbox.DefaultHeader: "of another"},
		}
		db.record(t, box, full, settle.Message{To: "plain", Body: []byte("plain")})
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		got := p.await(t, 2)

		assert.Equal(t, []string{"full", "plain"}, bodies(got))
		assert.NotEmpty(t, got[0].id)
		assert.NotEqual(t, "of another", got[0].id)
		for _, m := range got {
			const sender = "x-settle-outbox-sender"
			assert.Regexp(t, "^"+m.id+":[0-9a-f]{16}$", m.Headers.Get(sender))
			delete(m.Headers, sender)
		}
		full.Headers = settle.Headers{"tenant": "a", "count": int64(3), outbox.DefaultHeader: got[0].id}
		assert.Equal(t, full, got[0].Message)
		assert.Equal(t, settle.Message{
			ID: got[1].id, To: "plain", Body: []byte("plain"), Headers: settle.Headers{outbox.DefaultHeader: got[1].id},
		}, got[1].Message, "a message without an ID gets the record's id")
		require.Eventually(t, func() bool { return log.count(outbox.EventSent) == 2 }, sqltest.Deadline, time.Millisecond)
		assert.Empty(t, log.log(), "nothing is logged")
	})
}

// A message is sent with its remaining TTL. An expired record is finished and reported, not sent.
func TestRelay_AppliesExpiry(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		db.record(t, box, settle.Message{To: "orders", Body: []byte("old"), Expires: time.Millisecond}, settle.Message{To: "orders", Body: []byte("fresh"), Expires: time.Hour})
		time.Sleep(5 * time.Millisecond) // let the first record expire
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
		got := p.await(t, 1)
		assert.Equal(t, []string{"fresh"}, bodies(got))
		assert.InDelta(t, time.Hour, got[0].Expires, float64(time.Minute))
		awaitCounts(t, box, outbox.Counts{})
		require.Eventually(t, func() bool { return log.count(outbox.EventExpired) == 1 }, sqltest.Deadline, time.Millisecond)
	})
}

func TestPublisher_RecordsAllMessagesOrNone(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		_, box, _ := standard(t, s)
		require.NoError(t, box.Publisher().Publish(context.Background(), texts(3, "m")...))
		awaitCounts(t, box, outbox.Counts{Waiting: 3})

		bad := settle.Message{To: "orders", Headers: settle.Headers{"bytes": []byte{0xff}}}
		err := box.Publisher().Publish(context.Background(), text("good"), bad)
		require.ErrorContains(t, err, "message 1")
		assert.True(t, settle.IsPermanent(err))
		awaitCounts(t, box, outbox.Counts{Waiting: 3})

		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		assert.Equal(t, []string{"m0", "m1", "m2"}, bodies(p.await(t, 3)))
		require.NoError(t, box.Publisher().Publish(context.Background(), text("late")))
		assert.Equal(t, "late", string(p.await(t, 4)[3].Body))
	})
}

// The poll interval is an hour, so only a wake-up can deliver the records in time.
func TestRelay_WakesOnRecordInSameProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		raw, err := sqlite.Open(filepath.Join(t.TempDir(), "outbox.db"), sqlite.Options{Poll: time.Hour})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, raw.Close()) })
		box := outbox.New(raw, outbox.Standard("outbox"), new(events).options())
		require.NoError(t, box.CreateTable(context.Background()))
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		for n := range 3 {
			require.NoError(t, box.Publisher().Publish(context.Background(), text("m")))
			p.await(t, n+1)
		}

		// A commit needs no call of Wake.
		tx, err := raw.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		require.NoError(t, box.Record(t.Context(), sqlite.Tx(tx), text("m")))
		require.NoError(t, tx.Commit())
		p.await(t, 4)

		// Nor does a transactional handler, which returns before its commit and could not call Wake.
		jobs := raw.Queue(sqlq.Standard("jobs", "jobs"))
		require.NoError(t, jobs.CreateTable(context.Background()))
		sqltest.Serve(t, func(rt *settle.Runtime) {
			sqlite.HandleTx(rt, jobs, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				return settle.Backoff{}.Outcome(d.Attempt, box.Record(ctx, sqlite.Tx(tx), text("m")))
			}, settle.Options{Timeout: 3 * time.Second})
		})
		began := time.Now()
		for n := range 3 {
			sqltest.Publish(t, jobs, "job")
			p.await(t, n+5)
		}
		assert.Less(t, time.Since(began), 20*time.Second, "the relay must not wait for its 30 s fallback poll")
	})
}

// No consumer runs. The pause between resends doubles up to MaxPause.
func TestRelay_BacksOffResendsOfUnmarkedRecords(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		const records, first, most = 20, 50 * time.Millisecond, 400 * time.Millisecond
		db, box, log := standard(t, s)
		db.record(t, box, texts(records, "m")...)
		p := &fakePublisher{}
		stop := start(t, &outbox.Relay{Box: box, Publisher: p, Pause: first, MaxPause: most, MaxSends: 5})
		awaitCounts(t, box, outbox.Counts{SetAside: records})
		stop()

		sent := make(map[string][]time.Time)
		for _, c := range p.copies() {
			sent[c.id] = append(sent[c.id], c.at)
		}
		require.Len(t, sent, records)
		for id, at := range sent {
			require.Len(t, at, 5, "record %s is sent MaxSends times", id)
			for i, pause := range []time.Duration{first, 2 * first, 4 * first, most} {
				assert.GreaterOrEqual(t, at[i+1].Sub(at[i]), pause, "record %s, pause %d", id, i+1)
			}
		}
		aside := log.of(outbox.EventDeadLettered)
		require.Len(t, aside, records)
		assert.Equal(t, 5, aside[0].Sends)
		assert.ErrorContains(t, aside[0].Err, "not marked after 5 sends")
	})
}

// The other records are sent, including those with the same key.
func TestRelay_DeadLettersPermanentFailureImmediately(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		p := &fakePublisher{answer: func(m settle.Message) error {
			switch string(m.Body) {
			case "large":
				return settle.Permanent(errors.New("too large"))
			case "lost":
				return fmt.Errorf("no binding: %w", settle.ErrUnroutable)
			}
			return nil
		}}
		var msgs []settle.Message
		for _, body := range []string{"large", "a", "lost", "b"} {
			msgs = append(msgs, settle.Message{To: "orders", Key: "one", Body: []byte(body)})
		}
		db.record(t, box, msgs...)
		start(t, &outbox.Relay{Box: box, Publisher: p})
		assert.Equal(t, []string{"a", "b"}, bodies(p.await(t, 2)))
		awaitCounts(t, box, outbox.Counts{Waiting: 2, SetAside: 2})

		aside, _, err := deadletter.List(context.Background(), box.DeadLetters(), deadletter.Query{})
		require.NoError(t, err)
		require.Len(t, aside, 2)
		assert.Equal(t, "too large", aside[0].Cause)
		assert.Zero(t, aside[0].Attempts)
		assert.Equal(t, "one", aside[0].Message.Key)
		assert.Contains(t, aside[1].Cause, "could not be routed")
		assert.Len(t, log.of(outbox.EventDeadLettered), 2)
		assert.Contains(t, log.log(), "records dead-lettered")

		// Fix the cause and redrive the records.
		p.mu.Lock()
		p.answer = nil
		p.mu.Unlock()
		n, err := box.Redrive(context.Background(), aside[1].ID)
		require.NoError(t, err)
		assert.EqualValues(t, 1, n)
		assert.Equal(t, "lost", string(p.await(t, 3)[2].Body))
		n, err = box.Redrive(context.Background())
		require.NoError(t, err)
		assert.EqualValues(t, 1, n)
		assert.Equal(t, "large", string(p.await(t, 4)[3].Body))
	})
}

// The failing record keeps its position within its key, and is dead-lettered after MaxSends.
func TestRelay_TransientFailureBlocksOnlyItsKey(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		s.onFakeClock(t, func(t *testing.T, s store) {
			db, box, log := standard(t, s)
			for key := range 3 {
				for i := range 4 {
					db.record(t, box, settle.Message{To: "orders", Key: fmt.Sprint(key), Body: fmt.Append(nil, key, "-", i)})
				}
			}
			refusals := map[string]int{"0-1": 2, "1-0": 1 << 20}
			tries := make(map[string][]time.Time)
			p := &fakePublisher{answer: func(m settle.Message) error {
				if refusals[string(m.Body)] > 0 {
					refusals[string(m.Body)]--
					tries[string(m.Body)] = append(tries[string(m.Body)], time.Now())
					return errors.New("the queue is full")
				}
				return nil
			}}
			stop := start(t, &outbox.Relay{Box: box, Publisher: p, Lease: lease, MaxSends: 3})
			got := p.await(t, 11)
			awaitCounts(t, box, outbox.Counts{Waiting: 11, SetAside: 1})
			byKey := make(map[string][]string)
			for _, c := range got {
				byKey[c.Key] = append(byKey[c.Key], string(c.Body))
			}
			assert.Equal(t, map[string][]string{
				"0": {"0-0", "0-1", "0-2", "0-3"},
				"1": {"1-1", "1-2", "1-3"},
				"2": {"2-0", "2-1", "2-2", "2-3"},
			}, byKey)
			stop()
			at := tries["1-0"]
			require.Len(t, at, 3)
			assert.GreaterOrEqual(t, at[1].Sub(at[0]), lease)
			assert.GreaterOrEqual(t, at[2].Sub(at[1]), 2*lease, "the pause doubles")
			assert.Len(t, log.of(outbox.EventParked), 5)
			aside, _, err := deadletter.List(context.Background(), box.DeadLetters(), deadletter.Query{})
			require.NoError(t, err)
			assert.Equal(t, "failed after 3 tries; last error: the queue is full", aside[0].Cause)
			assert.Equal(t, 3, aside[0].Attempts)
		})
	})
}

// One record times out or has no destination while the others succeed. The failure counts against
// that record, not as a broker outage.
func TestRelay_OneFailingDestinationIsNoOutage(t *testing.T) {
	t.Parallel()
	for name, alone := range map[string]error{"late": context.DeadlineExceeded, "nowhere": &settle.ConfigError{Source: "pulsar", Reason: "no topic"}} {
		t.Run(name, func(t *testing.T) {
			eachStore(t, func(t *testing.T, s store) {
				s.onFakeClock(t, func(t *testing.T, s store) {
					db, box, log := standard(t, s)
					db.record(t, box, append(texts(20, "m"), text("alone"))...)
					p := &fakePublisher{answer: func(m settle.Message) error {
						if string(m.Body) == "alone" {
							return alone
						}
						return nil
					}}
					start(t, &outbox.Relay{Box: box, Publisher: p, Lease: lease, MaxSends: 1})
					p.await(t, 20)
					assert.Empty(t, log.of(outbox.EventHeld))
					awaitCounts(t, box, outbox.Counts{Waiting: 20, SetAside: 1})
				})
			})
		})
	}
}

// During an outage the relay backs off, counts no sends and keeps the order.
func TestRelay_BrokerOutageCountsNoSends(t *testing.T) {
	t.Parallel()
	for name, outage := range map[string]error{
		"blocked": fmt.Errorf("rabbit: %w", settle.ErrBlocked), "lost": settle.ErrSessionLost, "in time": context.DeadlineExceeded,
		"settings": &settle.ConfigError{Source: "rabbit", Reason: "no exchange"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachStore(t, func(t *testing.T, s store) {
				s.onFakeClock(t, func(t *testing.T, s store) {
					db, box, log := standard(t, s)
					var msgs []settle.Message
					for i := range 10 {
						msgs = append(msgs, settle.Message{To: "orders", Key: "one", Body: fmt.Append(nil, i)})
					}
					db.record(t, box, msgs...)
					var tries []time.Time
					p := &fakePublisher{answer: func(settle.Message) error {
						tries = append(tries, time.Now())
						if len(tries) <= 5 {
							return outage
						}
						return nil
					}}
					start(t, &outbox.Relay{Box: box, Publisher: p, MaxSends: 1, MaxBackoff: 200 * time.Millisecond})
					got := p.await(t, 10)
					assert.Equal(t, []string{"0", "1", "2", "3", "4", "5", "6", "7", "8", "9"}, bodies(got))
					assert.NotEmpty(t, log.of(outbox.EventHeld))
					for _, e := range log.of(outbox.EventSent) {
						assert.Equal(t, 1, e.Sends)
					}
					p.mu.Lock()
					defer p.mu.Unlock()
					const least = 50 * time.Millisecond // between two tries of a lane, of which there are four
					assert.GreaterOrEqual(t, tries[5].Sub(tries[0]), least)
				})
			})
		})
	}
}

func TestOnConfirm_MarksConfirmedRecords(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		for _, table := range []outbox.Table{outbox.Standard("outbox"), {Name: "bare", ID: "id", To: "name", Payload: "payload"}} {
			t.Run(table.Name, func(t *testing.T) {
				db := s.open(t)
				log := new(events)
				box := newBox(t, db, table, log)
				db.record(t, box, texts(30, "m")...)
				p := &fakePublisher{answer: func(m settle.Message) error {
					if string(m.Body) == "m3" {
						return settle.Permanent(errBroken)
					}
					return nil
				}}
				start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm, Pause: time.Millisecond, Batch: 7})
				awaitCounts(t, box, outbox.Counts{SetAside: 1})
				assert.Len(t, p.copies(), 29)
				n, err := box.Purge(context.Background(), 0)
				require.NoError(t, err)
				assert.EqualValues(t, 29, n, "all of them are marked")
			})
		}
	})
}

const minBackoff = 50 * time.Millisecond

func TestRelay_TwoRelaysKeepKeyOrder(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		const keys, each = 5, 20
		tries := 0
		p := &fakePublisher{answer: func(settle.Message) error {
			if tries++; tries%7 == 0 {
				return settle.ErrBlocked
			}
			return nil
		}}
		other := s.open(t)
		second := outbox.New(other, outbox.Standard("outbox"), new(events).options())
		start(t, &outbox.Relay{Box: box, Publisher: p, Batch: 10, MaxBackoff: minBackoff})
		start(t, &outbox.Relay{Box: second, Publisher: p, Batch: 10, MaxBackoff: minBackoff})
		for i := range each {
			for k := range keys {
				db.record(t, box, settle.Message{To: "orders", Key: fmt.Sprint(k), Body: fmt.Append(nil, i)})
			}
		}
		got := p.await(t, keys*each)
		byKey := make(map[string][]string)
		for _, c := range got {
			byKey[c.Key] = append(byKey[c.Key], string(c.Body))
		}
		var want []string
		for i := range each {
			want = append(want, fmt.Sprint(i))
		}
		require.Len(t, byKey, keys)
		for k, bodies := range byKey {
			assert.Equal(t, want, bodies, "key %s", k)
		}
	})
}

// The delay starts when the message is recorded.
func TestRelay_AppliesDelay(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		began := time.Now()
		tomorrow := text("tomorrow")
		later := text("later")
		tomorrow.Delay = 24 * time.Hour
		later.Delay = 300 * time.Millisecond
		db.record(t, box, tomorrow, text("now"), later) // on a busy server, later is already due at the first poll
		got := p.await(t, 2)
		assert.Equal(t, []string{"now", "later"}, bodies(got))
		assert.GreaterOrEqual(t, got[1].at.Sub(began), later.Delay)
		assert.Zero(t, got[1].Delay, "the broker must not delay the message again")
	})
}

// Otherwise a consumer's middleware would find the relay's own mark and skip the handler. Ids that
// were copied from another message are stripped too.
func TestOnConfirm_StripsRecordIDHeaders(t *testing.T) {
	t.Parallel()
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		m := text("m")
		m.Headers = settle.Headers{outbox.DefaultHeader: "of another", "x-ruststream-outbox-id": "of another", "tenant": "a"}
		db.record(t, box, m)
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
		sent := p.await(t, 1)[0]
		awaitCounts(t, box, outbox.Counts{})
		assert.Equal(t, settle.Headers{"tenant": "a"}, sent.Headers)
		assert.NotEmpty(t, sent.ID)
		handled := false
		box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { handled = true; return settle.Ack() })(t.Context(), &settle.Delivery{Headers: sent.Headers})
		assert.True(t, handled)
	})
}

// The first transient failure parks a record for one lease, even after 20 successful sends.
func TestRelay_FailureBackoffIgnoresEarlierSends(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		s.onFakeClock(t, func(t *testing.T, s store) {
			db, box, log := standard(t, s)
			const sends, lease = 20, 100 * time.Millisecond
			var mu sync.Mutex  // guards at and refused
			var at []time.Time // when m was offered
			refused := 0       // which of these offers was refused
			p := publishFunc(func(_ context.Context, msgs ...settle.Message) error {
				mu.Lock()
				defer mu.Unlock()
				i := slices.IndexFunc(msgs, func(m settle.Message) bool { return string(m.Body) == "m" })
				if i < 0 {
					return nil
				}
				if at = append(at, time.Now()); len(at) <= sends || refused > 0 || len(msgs) == 1 { // other records must succeed to rule out an outage
					return nil
				}
				refused = len(at) - 1
				return &settle.PublishError{Total: len(msgs), Failed: []settle.FailedMessage{{Index: i, Err: errors.New("the queue is full")}}}
			})
			db.record(t, box, append(texts(7, "other"), text("m"))...)
			stop := start(t, &outbox.Relay{Box: box, Publisher: p, Lease: lease, Pause: lease / 10, MaxPause: lease / 10, MaxSends: 1_000_000})
			require.Eventually(t, func() bool {
				mu.Lock()
				defer mu.Unlock()
				return refused > 0 && len(at) > refused+1
			}, sqltest.Deadline+sends*lease, 5*time.Millisecond)
			stop()
			assert.Len(t, log.of(outbox.EventParked), 1)
			pause := at[refused+1].Sub(at[refused])
			assert.GreaterOrEqual(t, pause, lease)
			assert.Less(t, pause, sends/2*lease)
		})
	})
}

// sizePublisher records the largest total body size of one Publish call.
type sizePublisher struct {
	fakePublisher
	most atomic.Int64
}

func (h *sizePublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	sum := 0
	for _, m := range msgs {
		sum += len(m.Body)
	}
	h.most.Store(max(h.most.Load(), int64(sum)))
	return h.fakePublisher.Publish(ctx, msgs...)
}

func TestRelay_LimitsBatchSizeInBytes(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		db.record(t, box, texts(5, "m")...)
		large := map[string]string{inSQLite: "hex(zeroblob(5500000))", inPostgres: "convert_to(repeat('x', 11000000), 'UTF8')"}[s.kind]
		if large == "" {
			large = "REPEAT('x', 11000000)"
		}
		db.exec(t, "UPDATE outbox SET payload = "+large)
		p := &sizePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm})
		awaitCounts(t, box, outbox.Counts{})
		assert.Len(t, p.copies(), 5)
		assert.LessOrEqual(t, p.most.Load(), int64(32<<20))
	})
}

func TestRelay_WarnsWhenConsumerNeverMarks(t *testing.T) {
	t.Parallel()
	_, box, log := standard(t, newStore(t, inSQLite))
	require.NoError(t, box.Publisher().Publish(t.Context(), text("m")))
	p := &fakePublisher{}
	start(t, &outbox.Relay{Box: box, Publisher: p, Pause: time.Millisecond})
	p.await(t, 2)
	require.Eventually(t, func() bool { return strings.Contains(log.log(), "resending unmarked records") }, sqltest.Deadline, time.Millisecond)
	assert.Contains(t, log.log(), "OnConfirm")
}
