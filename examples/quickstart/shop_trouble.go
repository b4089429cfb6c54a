package main

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// startTrouble gives the shop problems for the overview to report. The shop's own jobs add the dead
// letters.
func (s *shop) startTrouble(ctx context.Context, rt *settle.Runtime) error {
	ack := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }
	newsletters := s.queue("newsletters")
	texts := s.queue("sms")
	exports := s.queue("exports")

	// A paused queue.
	rt.Handle(newsletters, ack, settle.JobOptions(2, "newsletters.dead"))
	paused := s.control.Pause(ctx, control.NameOf(newsletters))

	// A provider that is down, which opens a circuit breaker.
	options := settle.JobOptions(2, "sms.dead")
	options.Breaker = settle.Breaker{After: 3, Pause: time.Minute}
	rt.Handle(texts, func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.RetryAfter(time.Minute, errors.New("SMS provider returned 503"))
	}, options)

	// A queue that grows because it has no worker. This process records its backlog instead.
	s.scheduler.Entries = append(s.scheduler.Entries, schedule.Entry{
		Name: "order export", When: schedule.Every(time.Second), To: exports, Message: func(time.Time) settle.Message { return emptyJob("order.export") },
	})
	s.background.Go(func() {
		s.control.RecordBacklog(ctx, func(context.Context) []control.Watched { return []control.Watched{{Source: exports}} })
	})

	// A scheduler that stops soon after its start. Its entry is overdue a minute later.
	s.stopped = &schedule.Scheduler{DB: s.db, Logger: rt.Logger, Entries: []schedule.Entry{
		{Name: "newsletter", When: schedule.Every(2 * time.Second), To: newsletters, Message: func(time.Time) settle.Message { return emptyJob("newsletter.send") }},
	}}
	s.background.Go(func() {
		briefly, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_ = s.stopped.Run(briefly) // the UI reports the same errors
	})

	text := emptyJob("sms.send")
	return errors.Join(paused, s.startFailingType(ctx, rt), s.startStalledQueue(ctx, rt),
		texts.Publish(ctx, text, text, text, text, text, text),
		s.jobs.Publish(ctx, emptyJob("invoice.print"))) // the shop has no handler for this type
}

// impatient reports a symptom within seconds, for the demonstration. The default is 3 minutes.
var impatient = settle.Attention{After: 5 * time.Second}

// startFailingType adds a queue in which one job type fails every time, while another succeeds.
func (s *shop) startFailingType(ctx context.Context, rt *settle.Runtime) error {
	billing := s.queue("billing")
	options := settle.JobOptions(2, "billing.dead")
	options.Attention = impatient
	options.Backoff = settle.Backoff{Base: 2 * time.Second, Max: time.Hour}
	rt.Handle(billing, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Type == "refund.issue" {
			return settle.Retry(errors.New("bank API returned 401: the client certificate has expired"))
		}
		return settle.Ack()
	}, options)
	s.scheduler.Entries = append(s.scheduler.Entries, schedule.Entry{
		Name: "invoice", When: schedule.Every(2 * time.Second), To: billing, Message: func(time.Time) settle.Message { return emptyJob("invoice.send") },
	})
	return billing.Publish(ctx, slices.Repeat([]settle.Message{emptyJob("refund.issue")}, 12)...)
}

// startStalledQueue adds a queue whose handlers ignore their timeout and hang until ctx ends.
func (s *shop) startStalledQueue(ctx context.Context, rt *settle.Runtime) error {
	images := s.queue("images")
	options := settle.JobOptions(2, "images.dead")
	options.Attention = impatient
	options.Timeout = 2 * time.Second
	rt.Handle(images, func(context.Context, *settle.Delivery) settle.Outcome {
		<-ctx.Done()
		return settle.Ack()
	}, options)
	return images.Publish(ctx, slices.Repeat([]settle.Message{emptyJob("image.resize")}, 40)...)
}

func emptyJob(jobType string) settle.Message {
	return settle.Message{Type: jobType, Body: []byte("{}")}
}
