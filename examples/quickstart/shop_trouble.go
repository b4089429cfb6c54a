package main

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// startTrouble gives the shop problems for the overview to report. The shop's own jobs add the dead
// letters.
func (s *shop) startTrouble(ctx context.Context) error {
	ack := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }
	newsletters := s.app.EnqueueOnly("newsletters")
	texts := s.app.EnqueueOnly("sms")
	exports := s.app.EnqueueOnly("exports")

	// A paused queue.
	s.app.Consume(newsletters, 2, ack)
	paused := s.app.Control.Pause(ctx, control.NameOf(newsletters))

	// A provider that is down, which opens a circuit breaker.
	options := settle.Options{Breaker: settle.Breaker{After: 3, Pause: time.Minute}}
	s.app.Consume(texts, 2, func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.RetryAfter(time.Minute, errors.New("SMS provider returned 503"))
	}, app.With(options))

	// A queue that grows because it has no worker. This process records its backlog instead.
	s.app.Schedule("order export", schedule.Every(time.Second), exports, func(time.Time) settle.Message { return emptyJob("order.export") })
	s.background.Go(func() {
		s.app.Control.RecordBacklog(ctx, func(context.Context) []control.Watched { return []control.Watched{{Source: exports}} })
	})

	// A scheduler that stops soon after its start. Its entry is overdue a minute later.
	s.stopped.Entries = []schedule.Entry{
		{Name: "newsletter", When: schedule.Every(2 * time.Second), To: newsletters, Message: func(time.Time) settle.Message { return emptyJob("newsletter.send") }},
	}
	s.background.Go(func() {
		briefly, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_ = s.stopped.Run(briefly) // the UI reports the same errors
	})

	text := emptyJob("sms.send")
	return errors.Join(paused, s.startFailingType(ctx), s.startStalledQueue(ctx),
		texts.Publish(ctx, text, text, text, text, text, text),
		s.jobs.Publish(ctx, emptyJob("invoice.print"))) // the shop has no handler for this type
}

// impatient reports a symptom within seconds, for the demonstration. The default is 3 minutes.
var impatient = settle.Attention{After: 5 * time.Second}

// startFailingType adds a queue in which one job type fails every time, while another succeeds.
func (s *shop) startFailingType(ctx context.Context) error {
	billing := s.app.EnqueueOnly("billing")
	options := settle.Options{Attention: impatient}
	s.app.Consume(billing, 2, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Type == "refund.issue" {
			return settle.Retry(errors.New("bank API returned 401: the client certificate has expired"))
		}
		return settle.Ack()
	}, app.With(options))
	s.app.Schedule("invoice", schedule.Every(2*time.Second), billing, func(time.Time) settle.Message { return emptyJob("invoice.send") })
	return billing.Publish(ctx, slices.Repeat([]settle.Message{emptyJob("refund.issue")}, 12)...)
}

// startStalledQueue adds a queue whose handlers ignore their timeout and hang until ctx ends.
func (s *shop) startStalledQueue(ctx context.Context) error {
	images := s.app.EnqueueOnly("images")
	options := settle.Options{Attention: impatient, Timeout: 2 * time.Second}
	s.app.Consume(images, 2, func(context.Context, *settle.Delivery) settle.Outcome {
		<-ctx.Done()
		return settle.Ack()
	}, app.With(options))
	return images.Publish(ctx, slices.Repeat([]settle.Message{emptyJob("image.resize")}, 40)...)
}

func emptyJob(jobType string) settle.Message {
	return settle.Message{Type: jobType, Body: []byte("{}")}
}
