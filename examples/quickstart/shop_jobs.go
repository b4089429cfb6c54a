package main

import (
	"context"
	"errors"
	"fmt"
	"net/mail"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

// The arguments of the shop's jobs.
type (
	email struct {
		To       string `json:"to"`
		Template string `json:"template"`
	}
	payment struct {
		Order int `json:"order"`
		Cents int `json:"cents"`
	}
	parcel struct {
		Order int `json:"order"`
	}
	report struct {
		Name string `json:"name"`
		Day  string `json:"day"`
	}
)

var (
	sendEmail   = job.Define[email]("email.send")
	chargeCard  = job.Define[payment]("payment.charge", job.Backoff(settle.Backoff{Base: 10 * time.Minute, Max: time.Hour}))
	trackParcel = job.Define[parcel]("parcel.track")
	buildReport = job.Define[report]("report.build")

	indexProduct = job.Define[struct{}]("product.index")
	sendInvoice  = job.Define[struct{}]("invoice.send")
	issueRefund  = job.Define[struct{}]("refund.issue")
)

func salesReport(at time.Time) report { return report{Name: "sales", Day: at.Format(time.DateOnly)} }

func succeed(context.Context, struct{}, *settle.Delivery) error { return nil }

// handleShopJobs adds handlers that only simulate their work. Reports end early when stop is closed.
func handleShopJobs(router *job.Router, stop <-chan struct{}) {
	sendEmail.Work(router, func(_ context.Context, e email, _ *settle.Delivery) error {
		if _, err := mail.ParseAddress(e.To); err != nil {
			return settle.Permanent(fmt.Errorf("invalid recipient: %w", err)) // dead-letters the job
		}
		return nil
	})
	chargeCard.Work(router, func(_ context.Context, p payment, d *settle.Delivery) error {
		switch {
		case p.Cents > 16_000:
			return settle.Permanent(errors.New("card declined: amount is over the card's limit"))
		case p.Order%4 == 0 && d.Attempt == 1:
			return errors.New("payment gateway returned 503") // retried after the backoff
		}
		return nil
	})
	trackParcel.Work(router, func(context.Context, parcel, *settle.Delivery) error {
		return job.Snooze(30 * time.Minute) // not delivered yet, which is not a failure
	})
	indexProduct.Work(router, succeed)
	sendInvoice.Work(router, succeed)
	issueRefund.Work(router, func(context.Context, struct{}, *settle.Delivery) error {
		return errors.New("bank API returned 401: the client certificate has expired")
	})
	buildReport.Work(router, func(ctx context.Context, _ report, _ *settle.Delivery) error {
		select {
		case <-time.After(5 * time.Second):
			return nil
		case <-stop:
			return job.Snooze(time.Second)
		case <-ctx.Done(): // cancelled in the web UI
			return context.Cause(ctx)
		}
	})
}
