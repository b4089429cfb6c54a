package inbox_test

import (
	"context"
	"log"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// Each order from RabbitMQ is invoiced once, and its event is recorded in the same transaction.
func Example() {
	ctx := context.Background()
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://localhost:5672/"}})
	if err != nil {
		log.Fatal(err)
	}
	db, err := postgres.Open("postgres://localhost/app", postgres.Options{})
	if err != nil {
		log.Fatal(err)
	}
	out := outbox.New(db, outbox.Standard("outbox"), outbox.Options{}) // its relay runs elsewhere
	box := inbox.New(db, inbox.Options{Consumer: "billing"})
	a := app.New(db, app.Config{})
	if err := a.Migrate(ctx, box.Migrations(), out.Migrations()); err != nil {
		log.Fatal(err)
	}

	app.ConsumeTx(a, broker.Jobs("orders"), 8, box, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
		if _, err := tx.Exec(ctx, "INSERT INTO invoices (order_data) VALUES ($1)", d.Body); err != nil {
			return settle.Retry(err)
		}
		if err := out.Record(ctx, postgres.Tx(tx), settle.Message{To: "invoices", Body: d.Body}); err != nil {
			return settle.Retry(err)
		}
		return settle.Ack()
	})
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
