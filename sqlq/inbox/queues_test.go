package inbox_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
)

func TestHandle_RejectsOneConsumerOnTwoQueues(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		var broker settlemem.Broker
		first := db.newInbox(t, billing())
		for name, second := range map[string]box{"one box": first, "two boxes": db.inbox(billing())} {
			rt := &settle.Runtime{Logger: sqltest.Quiet}
			o := settle.Options{Workers: 1, Timeout: sqltest.Deadline}
			first.handle(rt, broker.Queue("invoices"), db.writer(ack), o)
			second.handle(rt, broker.Queue("ledger"), db.writer(ack), o)
			ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
			err := rt.Run(ctx)
			cancel()
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config, name)
			assert.Equal(t, "Consumer", config.Setting)
			assert.Regexp(t, "invoices.*ledger|ledger.*invoices", config.Error())
			assert.Contains(t, config.Fix, "SameMessages")
		}
	})
}

func TestHandle_AcceptsQueuesThatCannotSkipEachOthersMessages(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		var broker settlemem.Broker
		a := broker.Queue("a")
		b := broker.Queue("b")
		same := billing()
		same.SameMessages = true
		otherConsumer := billing()
		otherConsumer.Consumer = "shipping"
		otherTable := billing()
		otherTable.Table = "other_inbox"
		want := 0
		for name, c := range map[string]struct {
			first, second box
			queue         *settlemem.Queue
			effects       int
		}{
			"SameMessages":     {db.newInbox(t, same), db.newInbox(t, same), b, 1},
			"one queue":        {db.newInbox(t, billing()), db.newInbox(t, billing()), a, 1},
			"another consumer": {db.newInbox(t, billing()), db.newInbox(t, otherConsumer), b, 2},
			"another table":    {db.newInbox(t, billing()), db.newInbox(t, otherTable), b, 2},
		} {
			publish(t, a, name)
			publish(t, c.queue, name)
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				o := settle.Options{Workers: 1, Timeout: sqltest.Deadline}
				c.first.handle(rt, a, db.writer(ack), o)
				c.second.handle(rt, c.queue, db.writer(ack), o)
			})
			awaitEmpty(t, a)
			awaitEmpty(t, b)
			require.NoError(t, stop(), name)
			want += c.effects
			assert.Equal(t, want, db.count(t, "effects"), name)
		}
	})
}

func TestMarkIn_RejectsASecondQueue(t *testing.T) {
	t.Parallel()
	everyKind(t, func(t *testing.T, db *database) {
		b := db.newInbox(t, billing())
		var broker settlemem.Broker
		markFrom := func(name string) error {
			result := make(chan error, 1)
			publish(t, broker.Queue(name), "m")
			sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Handle(broker.Queue(name), func(ctx context.Context, d *settle.Delivery) settle.Outcome {
					_, err := b.MarkIn(ctx, db.DB, d)
					result <- err
					return settle.Ack()
				}, settle.Options{})
			})
			return <-result
		}
		require.NoError(t, markFrom("invoices"))
		assert.ErrorContains(t, markFrom("ledger"), "SameMessages")
	})
}
