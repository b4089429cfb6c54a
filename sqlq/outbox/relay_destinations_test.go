package outbox_test

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/outbox"
)

type customPublisher struct{ settle.Publisher }

// serve runs a relay until stop is called. It returns once the relay works or has failed.
func serve(t *testing.T, r *outbox.Relay) (stop func(), err error) {
	ctx, cancel := context.WithCancel(t.Context())
	started := make(chan struct{})
	ended := make(chan error, 1)
	works := sync.OnceFunc(func() { close(started) })
	go func() {
		ended <- r.Serve(ctx, func(err error) {
			if err == nil {
				works()
			}
		})
	}()
	select {
	case err := <-ended:
		cancel()
		return func() {}, err
	case <-started:
		stop = sync.OnceFunc(func() {
			cancel()
			assert.NoError(t, <-ended)
		})
		t.Cleanup(stop)
		return stop, nil
	}
}

func TestRelays_RejectDifferentDestinations(t *testing.T) {
	var broker *rabbit.Broker
	emails := broker.Jobs("emails")
	reports := broker.Jobs("reports")
	for name, c := range map[string]struct {
		first, second settle.Publisher
		secondTable   string
		fails         bool
	}{
		"two queues":         {emails, reports, "outbox", true},
		"two routing keys":   {&rabbit.Publisher{RoutingKey: "emails"}, &rabbit.Publisher{RoutingKey: "reports"}, "outbox", true},
		"a queue more":       {emails, outbox.ByQueue(emails, reports), "outbox", true},
		"one queue":          {emails, &rabbit.Publisher{RoutingKey: "emails"}, "outbox", false},
		"the same queues":    {outbox.ByQueue(reports, emails), outbox.ByQueue(emails, reports), "outbox", false},
		"two outboxes":       {emails, reports, "other", false},
		"a custom publisher": {emails, customPublisher{reports}, "outbox", false},
	} {
		t.Run(name, func(t *testing.T) {
			db := newStore(t, inSQLite).open(t)
			stop, err := serve(t, relayOf(t, db, "outbox", c.first))
			require.NoError(t, err)
			second := relayOf(t, db, c.secondTable, c.second)
			_, err = serve(t, second)
			if !c.fails {
				require.NoError(t, err)
				return
			}
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config)
			assert.Contains(t, config.Fix, "ByQueue")
			stop()
			_, err = serve(t, second)
			assert.NoError(t, err, "the first relay has stopped")
		})
	}
}

func TestRelays_RecognizeTheirOutboxThroughAnotherDB(t *testing.T) {
	everyStore(t, func(t *testing.T, s store) {
		run := func(s store, key string) error {
			_, err := serve(t, relayOf(t, s.open(t), "outbox", &rabbit.Publisher{RoutingKey: key}))
			return err
		}
		require.NoError(t, run(s, "emails"))
		assert.ErrorAs(t, run(s, "reports"), new(*settle.ConfigError))
		assert.NoError(t, run(newStore(t, s.kind), "reports"), "another database has another outbox")
	})
}

func relayOf(t *testing.T, db *database, table string, p settle.Publisher) *outbox.Relay {
	box := newBox(t, db, outbox.Standard(table), new(events))
	return &outbox.Relay{Box: box, Publisher: p, Done: outbox.OnConfirm}
}
