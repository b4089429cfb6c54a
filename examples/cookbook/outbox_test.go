package cookbook

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestOutbox_ConsumeWriteAndPublish(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	db, err := sqlite.Open(t.TempDir()+"/receipts.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	booked := inbox.New(db, inbox.Options{Consumer: "booking"})
	var last outbox.Event
	events := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Observe: func(e outbox.Event) { last = e; stop() }})
	payments := new(settlemem.Broker).Queue("payments") // in your service: RabbitMQ or Pulsar
	a := app.New(db, app.Config{})
	require.NoError(t, errors.Join(a.Migrate(ctx, booked.Migrations(), events.Migrations()), payments.Publish(ctx, settle.Message{ID: "7"})))
	a.Runtime.Add(&outbox.Relay{Box: events, Publisher: payments, Done: outbox.OnConfirm}) // sends committed records
	app.ConsumeTx(a, payments, 1, booked, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		err := events.Record(ctx, sqlite.Tx(tx), settle.Message{To: "receipts", Body: d.Body}) // add your own writes to tx
		return settle.Backoff{}.Outcome(d.Attempt, err)                                        // an Ack commits all
	})
	require.NoError(t, a.Run(ctx))
	require.Equal(t, outbox.EventSent, last.Kind)
}
