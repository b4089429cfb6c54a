package cookbook

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
)

func TestMailer_SurvivesAnHourOfOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // an hour passes in a millisecond
		var broker settlemem.Broker
		emails := broker.Queue("emails")
		began := time.Now()
		send := func(context.Context, *settle.Delivery) error {
			if time.Since(began) < time.Hour {
				return errors.New("the mail server is unavailable")
			}
			return nil
		}
		a := app.NewWithoutDB(app.Config{})
		backoff := settle.Backoff{Base: 5 * time.Second, Max: 10 * time.Minute}
		a.Consume(emails, 1, settle.FromError(send, backoff), app.With(settle.Options{MaxAttempts: 50}))
		go func() { _ = a.Run(t.Context()) }()

		if err := errors.Join(emails.Publish(t.Context(), settle.Message{}), emails.WaitEmpty(t.Context())); err != nil {
			t.Fatal(err)
		}
		if broker.Queue("emails.dead").Len() > 0 {
			t.Error("the email was dead-lettered: raise MaxAttempts or the backoff")
		}
	})
}
