package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file tests how the relay decides whether a publish error is the fault of one record.

var errPermission = settle.Permanent(&settle.RefusedError{Reason: "a right"})

// A lone record that is rejected repeatedly is dead-lettered. If the next one is rejected too, the
// broker may be at fault, so that record is retried until another record succeeds.
func TestRelay_DeadLettersOnlyFirstLoneRejection(t *testing.T) {
	t.Parallel()
	db, box, log := standard(t, newStore(t, inSQLite))
	p := &fakePublisher{answer: func(m settle.Message) error {
		if string(m.Body) == "good" {
			return nil
		}
		return errPermission
	}}
	start(t, &outbox.Relay{Box: box, Publisher: p})
	db.record(t, box, text("first"))
	awaitCounts(t, box, outbox.Counts{SetAside: 1})
	db.record(t, box, text("second"))
	require.Eventually(t, func() bool { return log.count(outbox.EventHeld) > 3 }, sqltest.Deadline, time.Millisecond)
	awaitCounts(t, box, outbox.Counts{Waiting: 1, SetAside: 1})
	assert.Contains(t, log.log(), "broker rejects every record")
	db.record(t, box, text("good"))
	awaitCounts(t, box, outbox.Counts{Waiting: 1, SetAside: 2})
}

// The broker confirms one record, and nothing is recorded afterwards.
func TestRelay_DeadLettersTheLastRecordsOfAnIdleOutbox(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		to     string
		err    error
		copies int // of the confirmed record
	}{
		"rejected by the same queue": {"emails", errPermission, 2},
		"rejected by another queue":  {"reports", errPermission, 1},
		"missing":                    {"reports", errNoExchange, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db, box, log := standard(t, newStore(t, inSQLite))
				bad := settle.Message{To: c.to, Type: "bad"}
				db.record(t, box, settle.Message{To: "emails"}, bad, bad)
				emails := &fakePublisher{answer: func(m settle.Message) error {
					if m.Type == "bad" {
						return c.err
					}
					return nil
				}}
				reports := publishFunc(func(context.Context, ...settle.Message) error {
					time.Sleep(time.Millisecond)
					return c.err
				})
				start(t, &outbox.Relay{
					Box: box, Publisher: twoQueues(emails, reports), Done: outbox.OnConfirm, Lease: time.Second, PublishTimeout: time.Second, MaxSends: 3,
				})
				time.Sleep(10 * time.Second)
				assert.Equal(t, 2, log.count(outbox.EventDeadLettered))
				assert.Equal(t, 1, log.count(outbox.EventSent))
				assert.Len(t, emails.copies(), c.copies)
			})
		})
	}
}

// A relay may repeat a confirmed record to find out whether the broker rejects all. That must not start a job again.
func TestRelay_RepeatsNoJobWithOneAttemptToCheckTheBroker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, _ := standard(t, newStore(t, inSQLite))
		payout, err := singlePayout.Message("", job.To("emails"))
		require.NoError(t, err)
		bad := settle.Message{To: "emails", Type: "bad"}
		db.record(t, box, payout, bad, bad)
		emails := &fakePublisher{answer: func(m settle.Message) error {
			if m.Type == "bad" {
				return errPermission
			}
			return nil
		}}
		start(t, &outbox.Relay{Box: box, Publisher: twoQueues(emails, new(fakePublisher)), Done: outbox.OnConfirm, Lease: time.Second, PublishTimeout: time.Second})
		time.Sleep(10 * time.Second)
		assert.Len(t, emails.copies(), 1)
	})
}

// Timeouts count against a record only after another record succeeds, even in a separate batch.
func TestRelay_DeadLettersTimeoutsOnceOthersSucceed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db, box, log := standard(t, newStore(t, inSQLite))
		p := &fakePublisher{answer: func(m settle.Message) error {
			if string(m.Body) == "good" {
				return nil
			}
			return fmt.Errorf("no answer: %w", context.DeadlineExceeded)
		}}
		start(t, &outbox.Relay{Box: box, Publisher: p, MaxSends: 1, Lease: time.Second, MaxBackoff: 100 * time.Millisecond, Batch: 1})
		db.record(t, box, text("never"))
		require.Eventually(t, func() bool { return log.count(outbox.EventHeld) > 3 }, sqltest.Deadline, time.Millisecond)
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
		db.record(t, box, text("good"))
		awaitCounts(t, box, outbox.Counts{Waiting: 1, SetAside: 1})
	})
}

// The publisher returns random transient errors, and permanent errors for some records. Those
// records are dead-lettered. All others are sent, in order per key.
func TestRelay_KeepsKeyOrderUnderRandomErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const records, keys = 80, 4
		seed := rand.Uint64()
		t.Logf("seed %d", seed)
		random := rand.New(rand.NewPCG(seed, 0))
		db, box, log := standard(t, newStore(t, inSQLite))
		passing := []error{
			errors.New("nack"), settle.ErrBlocked, settle.ErrSessionLost, context.DeadlineExceeded, settle.ErrUnconfirmed,
			&settle.ConfigError{Source: "p", Reason: "a limit", Transient: true}, fmt.Errorf("%w: %w", settle.ErrSessionLost, settle.ErrUnconfirmed),
		}
		final := []error{errPermission, settle.ErrUnroutable, settle.Permanent(errBroken), errPermission}
		p := &fakePublisher{answer: func(m settle.Message) error { // called with the publisher's lock held
			var n int
			_, _ = fmt.Sscan(string(m.Body), &n)
			switch {
			case m.To == "bad":
				return final[n%len(final)]
			case random.IntN(15) == 0:
				return passing[random.IntN(len(passing))]
			}
			return nil
		}}
		bad := 0
		var msgs []settle.Message
		for n := range records {
			m := settle.Message{To: "good", Key: []string{"", "a", "b", "c"}[n%keys], Body: fmt.Append(nil, n)}
			// Each key ends with a good record. Only a later success proves that a rejection is not an outage.
			if n < records-keys && random.IntN(8) == 0 {
				m.To = "bad"
				bad++
			}
			msgs = append(msgs, m)
		}
		msgs = append(msgs, settle.Message{To: "good", Body: fmt.Append(nil, records)}) // at least one record succeeds
		db.record(t, box, msgs...)
		for range 2 {
			start(t, &outbox.Relay{Box: box, Publisher: p, Batch: 20, Lease: time.Second, MaxSends: 1000, MaxBackoff: 100 * time.Millisecond})
		}
		awaitCounts(t, box, outbox.Counts{Waiting: len(msgs) - bad, SetAside: bad})
		require.Eventually(t, func() bool {
			first := make(map[string]bool)
			for _, c := range p.copies() {
				first[string(c.Body)] = true
			}
			return len(first) == len(msgs)-bad
		}, 2*sqltest.Deadline, 10*time.Millisecond)
		last := make(map[string]int)
		seen := make(map[string]bool)
		for _, c := range p.copies() {
			var n int
			_, err := fmt.Sscan(string(c.Body), &n)
			require.NoError(t, err)
			if seen[string(c.Body)] {
				continue
			}
			seen[string(c.Body)] = true
			if c.Key != "" {
				assert.GreaterOrEqual(t, n, last[c.Key], "key %s", c.Key)
				last[c.Key] = n
			}
		}
		assert.LessOrEqual(t, strings.Count(log.log(), "\n"), 30, "each reason is logged once: %s", log.log())
	})
}

// No database error ends a running relay, even if its next session finds an unusable table.
func TestRelay_SurvivesReplacedSideTable(t *testing.T) {
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	everyStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p, MaxBackoff: 100 * time.Millisecond})
		db.record(t, box, text("before"))
		p.await(t, 1)
		db.exec(t, "ALTER TABLE outbox_relay RENAME TO elsewhere")
		db.exec(t, "CREATE TABLE outbox_relay (id varchar(32))") // MySQL claims name an index that is now missing, which ends the session
		wantLog := "retrying"
		if s.kind == inMySQL || s.kind == inMariaDB {
			wantLog = "relay blocked by a configuration error"
		}
		require.Eventually(t, func() bool { return strings.Contains(log.log(), wantLog) }, sqltest.Deadline, time.Millisecond)
		db.exec(t, "DROP TABLE outbox_relay")
		db.exec(t, "ALTER TABLE elsewhere RENAME TO outbox_relay")
		db.record(t, box, text("after"))
		assert.Equal(t, []string{"before", "after"}, bodies(p.await(t, 2)))
	})
}

// A session with a record in flight stays open when its table disappears. It must still log why it
// is blocked.
func TestRelay_LogsMissingTableWithRecordInFlight(t *testing.T) {
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	onStores(t, []string{inMySQL, inMariaDB}, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		var offered atomic.Bool
		held, letGo := context.WithCancel(t.Context())
		defer letGo()
		p := &fakePublisher{answer: func(settle.Message) error {
			offered.Store(true)
			<-held.Done()
			return nil
		}}
		start(t, &outbox.Relay{Box: box, Publisher: p, MaxBackoff: 100 * time.Millisecond, Lease: time.Hour, PublishTimeout: time.Hour, Pause: time.Hour})
		db.record(t, box, text("before"))
		require.Eventually(t, offered.Load, sqltest.Deadline, time.Millisecond)
		db.exec(t, "ALTER TABLE outbox_relay RENAME TO elsewhere")
		letGo()
		require.Eventually(t, func() bool { return strings.Contains(log.log(), "relay blocked by a configuration error") }, sqltest.Deadline, time.Millisecond)
		db.exec(t, "ALTER TABLE elsewhere RENAME TO outbox_relay")
		db.record(t, box, text("after"))
		assert.Equal(t, []string{"before", "after"}, bodies(p.await(t, 2)))
	})
}

// The records of a key for a missing destination share their tries, and let its other records pass.
func TestRelay_DeadLettersMissingDestinationAfterMaxSends(t *testing.T) {
	t.Parallel()
	for to, reason := range map[string]string{"reports": "no exchange", "misspelled": `no queue "misspelled"`} {
		synctest.Test(t, func(t *testing.T) {
			db, box, log := standard(t, newStore(t, inSQLite))
			db.record(t, box, slices.Repeat([]settle.Message{{To: to, Key: "one"}, {To: "emails", Key: "one"}}, 10)...)
			emails := new(fakePublisher)
			reports := &fakePublisher{answer: func(settle.Message) error { return errNoExchange }}
			start(t, &outbox.Relay{Box: box, Publisher: twoQueues(emails, reports), Done: outbox.OnConfirm, Lease: lease, MaxSends: 2})
			emails.await(t, 10)
			assert.Empty(t, log.of(outbox.EventDeadLettered))
			awaitCounts(t, box, outbox.Counts{SetAside: 10})
			for _, e := range log.of(outbox.EventDeadLettered) {
				assert.Equal(t, 2, e.Sends)
				assert.ErrorContains(t, e.Err, reason)
			}
			assert.Len(t, emails.copies(), 10)
			assert.Contains(t, log.log(), "destination missing or forbidden")
		})
	}
}
