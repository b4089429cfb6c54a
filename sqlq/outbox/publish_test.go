package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file has how the relay finds out what a refusal is about.

var errRight = settle.Permanent(&settle.RefusedError{Reason: "a right"})

// The only record there is is set aside if it is refused a few times; the next ones, while nothing else is taken, may all have the
// same trouble, and are tried on until another is taken.
func TestALoneRefusalIsBelievedOnce(t *testing.T) {
	t.Parallel()
	db, box, log := standard(t, newStore(t, inSQLite))
	p := &script{answer: func(m settle.Message) error {
		if string(m.Body) == "good" {
			return nil
		}
		return errRight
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

// A destination that never answers counts against its record as soon as others are taken, whether or not they are sent with it.
func TestADestinationThatNeverAnswersIsSetAside(t *testing.T) {
	t.Parallel()
	db, box, log := standard(t, newStore(t, inSQLite))
	p := &script{answer: func(m settle.Message) error {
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
}

// Whatever the publisher answers, in whatever order: what is refused for good is set aside, and all others are taken, those
// of one key in their order.
func TestNoAnswerStopsTheOthersOrTheirOrder(t *testing.T) {
	const records, keys = 80, 4
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	db, box, log := standard(t, newStore(t, inSQLite))
	passing := []error{
		errors.New("nack"), settle.ErrBlocked, settle.ErrSessionLost, context.DeadlineExceeded, settle.ErrUnconfirmed,
		&settle.ConfigError{Source: "p", Reason: "a limit", MayPass: true}, fmt.Errorf("%w: %w", settle.ErrSessionLost, settle.ErrUnconfirmed),
	}
	final := []error{errRight, settle.ErrUnroutable, settle.Permanent(errBroken), &settle.ConfigError{Source: "p", Reason: "no exchange"}}
	p := &script{answer: func(m settle.Message) error { // under the script's lock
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
		if random.IntN(8) == 0 {
			m.To = "bad"
			bad++
		}
		msgs = append(msgs, m)
	}
	msgs = append(msgs, settle.Message{To: "good", Body: fmt.Append(nil, records)}) // there is one that is taken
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
	assert.LessOrEqual(t, strings.Count(log.log(), "\n"), 30, "a reason is told once: %s", log.log())
}

// Nothing that a database answers ends a relay that has begun, though the table that its next session finds cannot serve.
func TestARelayOutlivesItsTable(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		p := &script{}
		start(t, &outbox.Relay{Box: box, Publisher: p, MaxBackoff: 100 * time.Millisecond})
		db.record(t, box, text("before"))
		p.await(t, 1)
		db.exec(t, "ALTER TABLE outbox_relay RENAME TO elsewhere")
		db.exec(t, "CREATE TABLE outbox_relay (id varchar(32))") // without the index that MySQL's claims name: that ends the session
		told := "retrying"
		if s.kind == inMySQL || s.kind == inMariaDB {
			told = "relay blocked by a configuration error"
		}
		require.Eventually(t, func() bool { return strings.Contains(log.log(), told) }, sqltest.Deadline, time.Millisecond)
		db.exec(t, "DROP TABLE outbox_relay")
		db.exec(t, "ALTER TABLE elsewhere RENAME TO outbox_relay")
		db.record(t, box, text("after"))
		assert.Equal(t, []string{"before", "after"}, bodies(p.await(t, 2)))
	})
}

// A session that has a record in work does not end when its table goes. The relay says what is wrong all the same.
func TestARelayWithARecordInWorkTellsOfItsTable(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inMySQL, inMariaDB}, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		var offered atomic.Bool
		held, letGo := context.WithCancel(t.Context())
		defer letGo()
		p := &script{answer: func(settle.Message) error {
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
