// Package messages defines the messages and queues that the shop and the warehouse share.
package messages

import (
	"context"
	"time"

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

// Retry is the exponential backoff for failed attempts. Ten attempts span about two minutes, enough
// for a database failover.
var Retry = job.Backoff(settle.Backoff{Base: time.Second, Max: time.Minute})

// The message types, each with the queue that it goes to.
var (
	OrderPlaced  = job.Define[Order]("order.placed", Retry, job.Defaults(job.To(Orders)))
	OrderShipped = job.Define[Shipped]("order.shipped", Retry, job.Defaults(job.To(Shipments)))
)

// The queues.
const (
	Orders    = "orders"
	Shipments = "shipments"
)

// Queue returns the named queue and its consumer's options.
func Queue(broker *rabbit.Broker, name string) (*rabbit.QuorumQueue, settle.Options) {
	return &rabbit.QuorumQueue{Broker: broker, Queue: name, DeclareTopology: true},
		settle.Options{Workers: 8, MaxAttempts: 10, DeadLetter: name + ".dead"}
}

// Declare declares both queues with their consumers' settings. Both programs call it, so either can
// start first.
func Declare(ctx context.Context, broker *rabbit.Broker) error {
	for _, name := range []string{Orders, Shipments} {
		queue, options := Queue(broker, name)
		topology, err := queue.Topology(options)
		if err == nil {
			err = broker.Declare(ctx, topology)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
