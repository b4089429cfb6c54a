package main

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

var (
	sendNewsletter = job.Define[struct{}]("newsletter.send")
	sendText       = job.Define[struct{}]("sms.send", job.Backoff(settle.Backoff{Base: time.Minute}))
	resizeImage    = job.Define[struct{}]("image.resize")
	exportOrders   = job.Define[struct{}]("order.export")
	printInvoice   = job.Define[struct{}]("invoice.print")
)

// startProblems gives the shop the further problems of the flag -problems.
func (s *shop) startProblems(ctx context.Context) error {
	a := s.app

	// A paused queue.
	newsletters := a.Queue("newsletters", 2)
	sendNewsletter.Work(a.Router, succeed)
	if err := a.Control.Pause(ctx, control.NameOf(newsletters)); err != nil {
		return err
	}

	// A provider that is down, which opens a circuit breaker.
	texts := a.Queue("sms", 2, app.With(settle.Options{Breaker: settle.Breaker{After: 3, Pause: time.Minute}}))
	sendText.Work(a.Router, func(context.Context, struct{}, *settle.Delivery) error {
		return errors.New("SMS provider returned 503")
	})
	if _, err := sendText.EnqueueMany(ctx, texts, make([]struct{}, 6)); err != nil {
		return err
	}

	// A stalled queue, whose handlers ignore their timeout and hang until the shop stops.
	images := a.Queue("images", 2, app.With(settle.Options{Attention: impatient, Timeout: 2 * time.Second}))
	resizeImage.Work(a.Router, func(context.Context, struct{}, *settle.Delivery) error {
		<-ctx.Done()
		return nil
	})
	if _, err := resizeImage.EnqueueMany(ctx, images, make([]struct{}, 40)); err != nil {
		return err
	}

	// A job type without a handler.
	if _, err := printInvoice.Enqueue(ctx, s.jobs, struct{}{}); err != nil {
		return err
	}

	// A stored schedule whose address makes its job a dead letter.
	broken := schedule.Stored{
		Name: "digest/initech", When: schedule.Cron("@daily", "UTC"), Job: sendEmail.Template(email{To: "initech.example", Template: "digest"}),
	}
	if err := errors.Join(s.store.Put(ctx, broken), s.store.RunNow(ctx, broken.Name)); err != nil {
		return err
	}

	// A queue that grows because it has no worker. This process records its backlog instead.
	exports := a.EnqueueOnly("exports")
	a.Schedule("order export", schedule.Every(time.Second), exports, exportOrders.Periodic(nil))
	s.background.Go(func() {
		a.Control.RecordBacklog(ctx, func(context.Context) []control.Watched { return []control.Watched{{Source: exports}} })
	})

	// A scheduler that stops soon after its start. Its entry is overdue a minute later.
	s.stopped.Entries = []schedule.Entry{
		{Name: "newsletter", When: schedule.Every(2 * time.Second), To: newsletters, Message: sendNewsletter.Periodic(nil)},
	}
	s.background.Go(func() {
		briefly, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_ = s.stopped.Run(briefly) // the UI reports the same errors
	})
	return nil
}
