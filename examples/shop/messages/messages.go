// Package messages defines the messages and queues that the shop and the warehouse share.
package messages

import (
	"context"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/rabbit"
)

// Order goes from the shop to the warehouse, on the queue Orders.
type Order struct {
	ID       string `json:"id"`
	Customer string `json:"customer"` // email address
	Item     string `json:"item"`
	Quantity int    `json:"quantity"`
}

// Shipped goes from the warehouse to the shop, on the queue Shipments.
type Shipped struct {
	OrderID string `json:"order_id"`
}

// The message types, each with the queue that it goes to.
var (
	OrderPlaced  = job.Define[Order]("order.placed", job.Defaults(job.To(Orders)))
	OrderShipped = job.Define[Shipped]("order.shipped", job.Defaults(job.To(Shipments)))
)

// The queues.
const (
	Orders    = "orders"
	Shipments = "shipments"
)

// Declare declares both queues if they are missing. Both programs call it, so either can start first.
func Declare(ctx context.Context, broker *rabbit.Broker) error {
	for _, name := range []string{Orders, Shipments} {
		topology, err := broker.Jobs(name).Topology(settle.JobOptions(1, name+".dead"))
		if err != nil {
			return err
		}
		if err := broker.Declare(ctx, topology); err != nil {
			return err
		}
	}
	return nil
}
