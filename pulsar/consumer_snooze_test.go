package pulsar

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// script returns its outcomes one per delivery, then acknowledges. It records Delivery.Snoozes.
type script struct {
	outcomes []settle.Outcome

	mu      sync.Mutex // guards snoozes
	snoozes []int
}

func (s *script) handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.snoozes = append(s.snoozes, d.Snoozes)
	if len(s.snoozes) <= len(s.outcomes) {
		return s.outcomes[len(s.snoozes)-1]
	}
	return settle.Ack()
}

func (s *script) seen() []int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.snoozes)
}

func TestSnooze_SpendsNoAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	times := scaled(5, 30)
	for _, p := range []profile{
		{kind: Shared},
		{kind: Shared, copies: true, partitions: 2},
		{kind: KeyShared, batch: 10},
		{kind: Exclusive},
		{kind: Failover, copies: true},
	} {
		t.Run(fmt.Sprintf("%v, copies %v", p.kind, p.copies), func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(p.partitions, subscriptionName)
			b := v.broker()
			j := newJournal()
			var options settle.Options
			attempt := 0
			if p.kind.countsRedeliveries() || p.copies {
				options = settle.Options{MaxAttempts: 1, DeadLetter: v.topic(0, "")}
				attempt = 1
			}
			// The last snooze is ended by the stop.
			s := &script{outcomes: append(slices.Repeat([]settle.Outcome{settle.Snooze(0)}, times-1), settle.Snooze(time.Hour))}
			r := run(t, j, p.source(b, topic), s.handle, options)
			publish(t, &Publisher{Broker: b, Topic: topic, Batch: p.batch}, "m")
			await(t, "the message was not redelivered", func() bool { return len(s.seen()) == times })
			r.stop()
			r = run(t, j, p.source(b, topic), s.handle, options)
			await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"m"}) == 1 })
			r.stop()

			assert.Equal(t, slices.Repeat([]int{attempt}, times+1), j.attemptsOf("m"))
			want := make([]int, times+1)
			if p.copies {
				for i := range want {
					want[i] = i
				}
			}
			assert.Equal(t, want, s.seen())
			assert.Empty(t, j.errors())
		})
	}
}

func TestSnooze_KeepsSpentAttemptsUntilRedrive(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, "")
	b := v.broker()
	j := newJournal()
	retry := settle.Retry(assert.AnError)
	snooze := settle.Snooze(0)
	s := &script{outcomes: []settle.Outcome{retry, snooze, retry, snooze, retry}}
	run(t, j, profile{copies: true}.source(b, topic), s.handle, settle.Options{MaxAttempts: 3, DeadLetter: dead})
	forwarded := settle.Headers{settle.HeaderSnoozes: "7"}
	require.NoError(t, (&Publisher{Broker: b, Topic: topic}).Publish(testContext(t), settle.Message{Body: []byte("m"), Headers: forwarded}))
	await(t, "the message was not dead-lettered", func() bool { return j.settlements("m") == len(s.outcomes) })
	_, err := deadletter.Redrive(testContext(t), b.DeadLetters(dead, subscriptionName), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{"m"}) == 1 })
	assert.Equal(t, []int{1, 2, 2, 3, 3, 1}, j.attemptsOf("m"))
	assert.Equal(t, []int{0, 0, 1, 1, 2, 0}, s.seen())
}

func TestSnooze_RejectedCopy(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	b := v.broker()
	j := newJournal()
	large := strings.Repeat("x", 5000)
	publish(t, &Publisher{Broker: b, Topic: topic}, large)
	v.setMaxMessageSize(topic, 1000)
	s := &script{outcomes: []settle.Outcome{settle.Snooze(0), settle.Snooze(0)}}
	run(t, j, profile{copies: true}.source(b, topic), s.handle, settle.Options{MaxAttempts: 1, DeadLetter: v.topic(0, "")})
	await(t, "the message was not acknowledged", func() bool { return j.ackedOf([]string{large}) == 1 })
	assert.Equal(t, []int{1, 1, 1}, j.attemptsOf(large))
	assert.Equal(t, []int{0, 0, 0}, s.seen())
	assert.Equal(t, 1, j.noticeCount(settle.NoticeWeakened))
}

func TestSnooze_CountProperty(t *testing.T) {
	mine := targetOf("billing", "persistent://public/default/orders")
	for _, c := range []struct {
		count, addressee string
		want             int
	}{
		{"3", string(mine), 3},
		{"3", "", 0},
		{"3", "billing@persistent://public/default/other", 0},
		{"many", string(mine), 0},
		{"-1", string(mine), 0},
		{"99999999999999999999", string(mine), 0},
	} {
		properties := map[string]string{settle.HeaderSnoozes: c.count, PropertyFor: c.addressee}
		assert.Equal(t, c.want, snoozesOf(properties, mine), c)
		assert.Empty(t, userHeaders(properties))
	}
}
