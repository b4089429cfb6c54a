// Command warehouse packs the shop's orders and notifies the customer and the shop. See
// ../README.md.
//
//	go run ./examples/shop/warehouse
package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/shop/messages"
	"github.com/settlemq/settle/examples/shop/service"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

const tables = `
CREATE TABLE IF NOT EXISTS stock (item text PRIMARY KEY, quantity int NOT NULL);
CREATE TABLE IF NOT EXISTS mails (order_id text NOT NULL, customer text NOT NULL, text text NOT NULL);
INSERT INTO stock VALUES ('book', 100), ('lamp', 0) ON CONFLICT DO NOTHING`

// The warehouse's own jobs. They are retried for about a day.
var (
	packOrder = job.Define[messages.Order]("order.pack")
	sendMail  = job.Define[messages.Order]("mail.send", job.Timeout(30*time.Second))
)

func main() { service.Main("warehouse", "localhost:8082", run) }

type warehouse struct {
	*service.Service
	orders         *inbox.Box[pgx.Tx]
	parcels, mails *postgres.Queue // jobs
}

func run(ctx context.Context, s *service.Service) error {
	w := &warehouse{Service: s}
	w.orders = inbox.New(s.DB, inbox.Options{Consumer: "warehouse", Keep: 7 * 24 * time.Hour})

	// Each handler's writes to its transaction commit once, despite redeliveries and crashes.
	router := job.NewTxRouter[pgx.Tx]()
	job.WorkTx(router, messages.OrderPlaced, w.accept)
	job.WorkTx(router, packOrder, w.pack)
	job.WorkTx(router, sendMail, w.mail)

	app.ConsumeTx(s.App, s.Broker.Jobs(messages.Orders), 8, w.orders, router.Handler())
	w.parcels = app.QueueTx(s.App, "parcels", 4, postgres.HandleTx, router.Handler())
	w.mails = app.QueueTx(s.App, "mails", 4, postgres.HandleTx, router.Handler())

	s.Inside.HandleFunc("PUT /stock/{item}/{quantity}", w.restock)
	return s.Run(ctx, w.prepare)
}

func (w *warehouse) prepare(ctx context.Context) error {
	_, err := w.DB.Pool().Exec(ctx, tables)
	return errors.Join(err, w.DB.Migrate(ctx, w.orders.Migrations()), messages.Declare(ctx, w.Broker))
}

// accept enqueues a packing job for an order from the shop.
func (w *warehouse) accept(ctx context.Context, tx pgx.Tx, o messages.Order, _ *settle.Delivery) error {
	var known bool
	if err := tx.QueryRow(ctx, "SELECT EXISTS (SELECT FROM stock WHERE item = $1)", o.Item).Scan(&known); err != nil {
		return err
	}
	if !known {
		return settle.Permanent(fmt.Errorf("unknown item: %s", o.Item)) // dead-lettered without retries
	}
	_, err := packOrder.Enqueue(ctx, w.parcels.In(tx), o)
	return err
}

// pack takes the items from stock, enqueues the customer's email and notifies the shop.
func (w *warehouse) pack(ctx context.Context, tx pgx.Tx, o messages.Order, _ *settle.Delivery) error {
	taken, err := tx.Exec(ctx, "UPDATE stock SET quantity = quantity - $1 WHERE item = $2 AND quantity >= $1", o.Quantity, o.Item)
	if err != nil {
		return err
	}
	if taken.RowsAffected() == 0 {
		return settle.Permanent(fmt.Errorf("out of stock: %s", o.Item))
	}
	if _, err := sendMail.Enqueue(ctx, w.mails.In(tx), o); err != nil {
		return err
	}
	_, err = messages.OrderShipped.Enqueue(ctx, w.Outbox.In(postgres.Tx(tx)), messages.Shipped{OrderID: o.ID}, job.ID(o.ID))
	return err
}

// mail emails the customer. Here the mail server is a table, so each email is sent once. A real
// server receives a duplicate after a crash before the commit, so pass it the order's ID as an
// idempotency key.
func (w *warehouse) mail(ctx context.Context, tx pgx.Tx, o messages.Order, _ *settle.Delivery) error {
	_, err := tx.Exec(ctx, "INSERT INTO mails VALUES ($1, $2, $3)", o.ID, o.Customer, fmt.Sprintf("%d %s: on the way", o.Quantity, o.Item))
	return err
}

// restock sets the quantity of an item in stock.
func (w *warehouse) restock(rw http.ResponseWriter, r *http.Request) {
	quantity, err := strconv.Atoi(r.PathValue("quantity"))
	if err != nil {
		http.Error(rw, "invalid quantity; expected a path such as /stock/lamp/10", http.StatusBadRequest)
		return
	}
	_, err = w.DB.Pool().Exec(r.Context(), "INSERT INTO stock VALUES ($1, $2) ON CONFLICT (item) DO UPDATE SET quantity = excluded.quantity", r.PathValue("item"), quantity)
	if err != nil {
		http.Error(rw, err.Error(), http.StatusInternalServerError)
	}
}
