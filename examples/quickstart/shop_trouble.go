package main

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// startTrouble gives the shop one of each problem that the overview reports. The shop's own jobs
// add the dead letters.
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
	return errors.Join(paused, texts.Publish(ctx, text, text, text, text, text, text),
		s.jobs.Publish(ctx, emptyJob("invoice.print"))) // the shop has no handler for this type
}

func emptyJob(jobType string) settle.Message {
	return settle.Message{Type: jobType, Body: []byte("{}")}
}
