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
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestInbox_ExactlyOnce(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	db, err := sqlite.Open(t.TempDir()+"/payments.db", sqlite.Options{}) // postgres and mysql have the same methods
	require.NoError(t, err)
	defer db.Close()
	_, err = db.SQL().ExecContext(ctx, "CREATE TABLE IF NOT EXISTS payment (id TEXT, amount TEXT)")
	booked := inbox.New(db, inbox.Options{Consumer: "booking", Skipped: func(*settle.Delivery) { stop() }})
	payments := new(settlemem.Broker).Queue("payments") // in your service: RabbitMQ or Pulsar
	payment := settle.Message{ID: "payment-7", Body: []byte("30 EUR")}
	a := app.New(db, app.Config{})
	require.NoError(t, errors.Join(err, a.Migrate(ctx, booked.Migrations()), payments.Publish(ctx, payment, payment))) // twice
	calls := 0
	app.ConsumeTx(a, payments, 1, booked, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		_, err := tx.ExecContext(ctx, "INSERT INTO payment VALUES (?, ?)", d.ID, string(d.Body))
		calls++
		return settle.Backoff{}.Outcome(d.Attempt, err) // an Ack commits
	})
	require.NoError(t, a.Run(ctx))
	require.Equal(t, 1, calls) // the duplicate was skipped
}
