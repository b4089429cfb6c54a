package job_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
)

func TestJobOptions_RetriesForAboutADay(t *testing.T) {
	services.Extended(t)
	failure := errors.New("unavailable")
	work := func(fail func() error, settings ...job.Setting) settle.Handler {
		router := job.NewRouter()
		job.Define[int]("preset.fail", settings...).Work(router, func(context.Context, int, *settle.Delivery) error { return fail() })
		return router.Handler()
	}
	for name, c := range map[string]struct {
		handler     settle.Handler
		least, most time.Duration
	}{
		"error":        {work(func() error { return failure }), 22 * time.Hour, 27 * time.Hour},
		"panic":        {work(func() error { panic(failure) }), 22 * time.Hour, 27 * time.Hour},
		"Retry":        {func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(failure) }, 22 * time.Hour, 27 * time.Hour},
		"FromError":    {settle.FromError(func(context.Context, *settle.Delivery) error { return failure }, settle.Backoff{}), 22 * time.Hour, 27 * time.Hour},
		"type backoff": {work(func() error { return failure }, job.Backoff(settle.Backoff{Max: time.Second})), 0, 24 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const jobs = 200 // the mean of their windows varies by about 15 min
				broker := &settlemem.Broker{Delay: settle.DelayBySource}
				queue := broker.Queue("q")
				began := time.Now()
				windows := make(chan time.Duration, jobs)
				if _, err := job.Define[int]("preset.fail").EnqueueMany(t.Context(), queue, make([]int, jobs)); err != nil {
					t.Fatal(err)
				}
				rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
				rt.Handle(queue, c.handler, settle.JobOptions(4, "dead"))
				rt.Handle(broker.Queue("dead"), func(context.Context, *settle.Delivery) settle.Outcome {
					windows <- time.Since(began)
					return settle.Ack()
				}, settle.Options{})
				go rt.Run(t.Context())
				var mean time.Duration
				for range jobs {
					mean += <-windows / jobs
				}
				if err := rt.Shutdown(t.Context()); err != nil || mean < c.least || mean > c.most {
					t.Errorf("dead-lettered after %v on average, want %v to %v; Shutdown: %v", mean, c.least, c.most, err)
				}
			})
		})
	}
}

func TestEnqueueMany_PublishesInOneCall(t *testing.T) {
	calls := 0
	queue := (&settlemem.Broker{Middleware: []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
		calls++
		return next
	}}}).Queue("q")
	many := job.Define[any]("many")
	for name, enqueue := range map[string]func() ([]string, error){
		"one id":      func() ([]string, error) { return many.EnqueueMany(t.Context(), queue, []any{1, 2}, job.ID("a")) },
		"one key":     func() ([]string, error) { return many.EnqueueMany(t.Context(), queue, []any{1, 2}, job.Unique("a")) },
		"unencodable": func() ([]string, error) { return many.EnqueueMany(t.Context(), queue, []any{1, func() {}}) },
	} {
		if _, err := enqueue(); !settle.IsPermanent(err) || calls != 0 {
			t.Fatalf("%s: got %v after %d calls, want a permanent error and no call", name, err, calls)
		}
	}
	ids, err := many.EnqueueMany(t.Context(), queue, []any{1, 2, 3}, job.Key("k"))
	if err != nil || calls != 1 || queue.Len() != 3 || ids[0] == ids[1] {
		t.Fatalf("got ids %q, %d calls, %d jobs, error %v", ids, calls, queue.Len(), err)
	}
	for i, m := range queue.Messages() {
		if m.ID != ids[i] || m.Key != "k" || string(m.Body) != "123"[i:i+1] {
			t.Errorf("job %d is %+v, want the id %q", i, m, ids[i])
		}
	}
}
