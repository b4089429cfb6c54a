package move

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file tests that a deploy or one failing queue harms no other job of an outbox.

// watchedBox is an outbox that notes "KIND: ERROR" for each event.
type watchedBox struct {
	*outbox.Box
	events journal
}

func newWatchedBox(t *testing.T) *watchedBox {
	b := new(watchedBox)
	b.Box = outbox.New(openSQLite(t), outbox.Standard("outbox"), outbox.Options{
		Logger: logger(t), Observe: func(e outbox.Event) { b.events.add(fmt.Sprint(e.Kind, ": ", e.Err)) },
	})
	require.NoError(t, b.CreateTable(t.Context()))
	return b
}

// relay runs r with a short Lease, which is also the wait of a parked record.
func (b *watchedBox) relay(t *testing.T, r outbox.Relay) (stop func()) {
	r.Box = b.Box
	r.Done = outbox.OnConfirm
	r.Lease = 2 * time.Second
	r.StartTimeout = patience()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, r.Run(ctx)) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// record records a message with the body "job" for each ID.
func (b *watchedBox) record(t *testing.T, to, key string, ids ...string) {
	for _, id := range ids {
		require.NoError(t, b.Publisher().Publish(t.Context(), settle.Message{ID: id, To: to, Key: key, Body: []byte("job")}))
	}
}

func (b *watchedBox) awaitParked(t *testing.T) {
	await(t, "a failure", func() bool { return b.events.has("parked") || b.events.has("set aside") })
	require.Empty(t, b.events.after("set aside"))
}

// awaitInOrder checks the order of the first copies of the jobs.
func awaitInOrder(t *testing.T, seen *journal, ids ...string) {
	var positions []int
	for _, id := range ids {
		seen.await(t, "job="+id)
		positions = append(positions, seen.index("job="+id))
	}
	assert.True(t, slices.IsSorted(positions), seen.after(""))
}

func TestRelay_LeavesAnUnknownQueueToAnotherRelay(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		emails := prepared(t, broker)
		reports := prepared(t, broker)
		seen := bodiesAndIDs(t, reports)
		for name, old := range map[string]settle.Publisher{"ByQueue": outbox.ByQueue(emails), "Jobs": emails} {
			box := newWatchedBox(t)
			ids := []string{name + "1", name + "2", name + "3"}
			box.record(t, reports.Place().Queue, "key", ids[:2]...)
			stop := box.relay(t, outbox.Relay{Publisher: old})
			box.awaitParked(t)
			// As if it ran in another process, the new relay's destinations cannot be compared with the old one's.
			box.relay(t, outbox.Relay{Publisher: struct{ settle.Publisher }{outbox.ByQueue(emails, reports)}})
			box.record(t, reports.Place().Queue, "key", ids[2])
			stop()
			awaitInOrder(t, seen, ids...)
			assert.Empty(t, box.events.after("set aside"))
		}

		box := newWatchedBox(t)
		box.record(t, "emials", "", "misspelled")
		box.relay(t, outbox.Relay{Publisher: outbox.ByQueue(emails, reports), MaxSends: 1})
		box.events.await(t, `set aside: failed after 1 tries; last error: outbox: the relay has no queue "emials"`)
	})
}

func TestRelay_SendsOtherQueuesWhileOneIsSilent(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		silent, answer := context.WithCancel(t.Context())
		defer answer()
		emails := prepared(t, broker)
		reports := prepared(t, broker, through(func(next settle.PublishFunc) settle.PublishFunc {
			return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
				<-silent.Done()
				return next(ctx, to, msgs)
			}
		}))
		seen := bodiesAndIDs(t, emails)
		box := newWatchedBox(t)
		box.relay(t, outbox.Relay{Publisher: outbox.ByQueue(emails, reports), PublishTimeout: time.Hour})
		ids := []string{"a", "b", "c", "d", "e", "f"}
		for _, id := range ids {
			box.record(t, reports.Place().Queue, "", "without a key")
			box.record(t, reports.Place().Queue, "report", id)
			box.record(t, emails.Place().Queue, "email", id)
			seen.await(t, "job="+id)
		}
		answer()
		awaitInOrder(t, bodiesAndIDs(t, reports), ids...)
	})
}

func TestRelay_OutlastsAQueueThatAcceptsNothing(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, create := range brokenQueues {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			reports := create(t)
			emails := prepared(t, reports.broker)
			seen := bodiesAndIDs(t, emails)
			box := newWatchedBox(t)
			box.record(t, reports.name, reports.key, "a", "b")
			box.relay(t, outbox.Relay{Publisher: outbox.ByQueue[destination](emails, reports), PublishTimeout: reports.timeout})
			sent := 0
			await(t, "a counted try", func() bool {
				sent++
				box.record(t, emails.Place().Queue, "", fmt.Sprint(sent))
				seen.await(t, fmt.Sprint("job=", sent))
				return box.events.has("parked") || box.events.has("set aside")
			})
			box.awaitParked(t)
			reports.repair()
			await(t, "an empty outbox", func() bool {
				counts, err := box.Count(t.Context())
				return err == nil && counts.Waiting == 0
			})
			assert.Empty(t, box.events.after("set aside"))
		})
	}
}
