package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

type (
	Order   struct{ Number, Address string }
	Payment struct{ Cents int }
	Reason  struct{ Text string }
)

var (
	Checkout  = job.Define[Order]("order.checkout").Returns[string]()
	Paid      = job.DefineSignal[Payment]("order.paid")
	Cancelled = job.DefineSignal[Reason]("order.cancelled")
)

const paymentTimeout = 72 * time.Hour

// shop has the workflow. Its steps print what a real shop would ask of other services.
type shop struct{ out io.Writer }

func (s shop) register(router *job.Router) {
	router.Use(Paid, Cancelled)
	Checkout.Work(router, s.checkout)
}

// checkout runs from the beginning after each wait, so its effects are in steps.
func (s shop) checkout(ctx context.Context, o Order, _ *settle.Delivery) (string, error) {
	if err := s.do(ctx, o, "reserve the stock"); err != nil {
		return "", err
	}
	var paid *Payment
	var cancelled *Reason
	if err := job.First(ctx, "pay or cancel", paymentTimeout, Paid.Into(&paid), Cancelled.Into(&cancelled)); err != nil {
		return "", err
	}
	switch {
	case cancelled != nil:
		return "cancelled: " + cancelled.Text, s.do(ctx, o, "release the stock")
	case paid == nil:
		return "not paid in time", s.do(ctx, o, "release the stock")
	}
	tracking, failure, err := job.Try(ctx, "ship", func(context.Context) (string, error) { return ship(o) }, job.MaxAttempts(5))
	if failure == nil {
		return "paid and shipped as " + tracking, err
	}
	// The failure is stored, so no later run ships this order.
	if err := s.do(ctx, o, "refund the payment"); err != nil {
		return "", err
	}
	return fmt.Sprintf("refunded %d cents: %v", paid.Cents, failure), s.do(ctx, o, "release the stock")
}

// do runs a step. A real one would pass job.IdempotencyKey(ctx) to the other service.
func (s shop) do(ctx context.Context, o Order, action string) error {
	_, err := job.Step(ctx, action, func(context.Context) (struct{}, error) {
		_, err := fmt.Fprintf(s.out, "order %s: %s\n", o.Number, action)
		return struct{}{}, err
	})
	return err
}

func ship(o Order) (tracking string, err error) {
	if o.Address == "" {
		return "", settle.Permanent(errors.New("the carrier has rejected the address"))
	}
	return "parcel-" + o.Number, nil
}
