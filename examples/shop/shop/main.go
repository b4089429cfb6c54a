// Command shop accepts orders over HTTP and sends them to the warehouse. See ../README.md.
//
//	go run ./examples/shop/shop
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/examples/shop/messages"
	"github.com/settlemq/settle/examples/shop/service"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/postgres"
)

const tables = `
CREATE TABLE IF NOT EXISTS orders (
	id       text PRIMARY KEY,
	customer text NOT NULL,
	item     text NOT NULL,
	quantity int NOT NULL,
	shipped  boolean NOT NULL DEFAULT false
)`

var listen = flag.String("listen", "localhost:8080", "address of the public API")

func main() { service.Main("shop", "localhost:8081", run) }

type shop struct{ *service.Service }

func run(ctx context.Context, s *service.Service) error {
	shop := shop{s}
	messages.OrderShipped.Handle(s.App.Router, shop.shipped)
	s.App.Consume(s.Broker.Jobs(messages.Shipments), 8, s.App.Router.Handler())

	customers := http.NewServeMux()
	customers.HandleFunc("PUT /orders/{id}", shop.place)
	customers.HandleFunc("GET /orders/{id}", shop.look)
	return s.Run(ctx, shop.prepare, func(ctx context.Context) error { return service.Serve(ctx, "customers", *listen, customers) })
}

func (s shop) prepare(ctx context.Context) error {
	_, err := s.DB.Pool().Exec(ctx, tables)
	return errors.Join(err, messages.Declare(ctx, s.Broker))
}

// place commits an order and its message to the warehouse in one transaction. The customer chooses
// the order's ID, so repeating the request is idempotent.
func (s shop) place(w http.ResponseWriter, r *http.Request) {
	var o messages.Order
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 1<<16)).Decode(&o); err != nil || o.Item == "" || o.Customer == "" || o.Quantity < 1 {
		http.Error(w, `invalid order; expected {"customer": "ann@example.com", "item": "book", "quantity": 1}`, http.StatusBadRequest)
		return
	}
	o.ID = r.PathValue("id")
	err := pgx.BeginFunc(r.Context(), s.DB.Pool(), func(tx pgx.Tx) error {
		placed, err := tx.Exec(r.Context(), "INSERT INTO orders (id, customer, item, quantity) VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING", o.ID, o.Customer, o.Item, o.Quantity)
		if err != nil || placed.RowsAffected() == 0 {
			return err
		}
		_, err = messages.OrderPlaced.Enqueue(r.Context(), s.Outbox.In(postgres.Tx(tx)), o, job.ID(o.ID))
		return err
	})
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	s.Outbox.Wake()
	w.WriteHeader(http.StatusAccepted)
}

// look serves an order's status.
func (s shop) look(w http.ResponseWriter, r *http.Request) {
	var shipped bool
	err := s.DB.Pool().QueryRow(r.Context(), "SELECT shipped FROM orders WHERE id = $1", r.PathValue("id")).Scan(&shipped)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		http.NotFound(w, r)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	default:
		service.Answer(w, http.StatusOK, map[string]bool{"shipped": shipped})
	}
}

// shipped handles a shipment from the warehouse. It is idempotent.
func (s shop) shipped(ctx context.Context, m messages.Shipped, _ *settle.Delivery) settle.Outcome {
	order, err := s.DB.Pool().Exec(ctx, "UPDATE orders SET shipped = true WHERE id = $1", m.OrderID)
	if err != nil {
		return settle.Retry(err)
	}
	if order.RowsAffected() == 0 {
		return settle.DeadLetter(fmt.Errorf("unknown order %s", m.OrderID))
	}
	return settle.Ack()
}
