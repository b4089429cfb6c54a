// Package jobtest has helpers for unit tests of typed jobs. They need no fake and no running
// worker.
//
// Check that code has enqueued a job, here in a transaction that the test rolls back:
//
//	err := signUp(ctx, tx, "a@example.com")
//	email := jobtest.RequireEnqueued(t, emails.In(tx), SendEmail)
//	// email.Args.To == "a@example.com"
//
// Run the handler of one job:
//
//	outcome := jobtest.Run(t, router, SendEmail, Email{To: "a@example.com"})
//	// outcome.Action() == settle.ActionAck
//
// A [Runner] interrupts and resumes a handler with durable steps, and shows its result and progress. It also
// sends signals, runs child jobs and skips time.
//
// The queue may be a queue table, an outbox's Publisher, the result of their In methods, or a queue of
// package settlemem, which stands in for a broker. If the defaults of a type send its jobs to another
// queue, pass that queue. A check that finds the jobs only there fails the test.
package jobtest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Job is an enqueued job.
type Job[T any] struct {
	Args T
	// Message is the stored message. Its Delay is the time that remains until the job is due.
	Message settle.Message
}

// Enqueued returns the unfinished jobs of a type in the queue, oldest first. Delayed jobs are
// included. It fails the test if the queue cannot be read or a job cannot be decoded.
func Enqueued[T any](t testing.TB, queue settle.Publisher, typ job.Definition[T]) []Job[T] {
	t.Helper()
	jobs, _ := find(t, queue, typ)
	return jobs
}

// RequireEnqueued returns the job of a type in the queue. It fails the test unless there is exactly
// one.
func RequireEnqueued[T any](t testing.TB, queue settle.Publisher, typ job.Definition[T]) Job[T] {
	t.Helper()
	jobs, types := find(t, queue, typ)
	if len(jobs) != 1 {
		t.Fatalf("jobtest: found %d jobs of type %q, want 1; the queue has these types: %v", len(jobs), typ.Name(), types)
	}
	return jobs[0]
}

// RequireNotEnqueued fails the test if the queue has a job of the type.
func RequireNotEnqueued[T any](t testing.TB, queue settle.Publisher, typ job.Definition[T]) {
	t.Helper()
	if jobs, _ := find(t, queue, typ); len(jobs) > 0 {
		t.Fatalf("jobtest: found %d jobs of type %q, want none; the first has the arguments %+v", len(jobs), typ.Name(), jobs[0].Args)
	}
}

// find returns the jobs of one type, and the number of jobs of each type.
func find[T any](t testing.TB, queue settle.Publisher, typ job.Definition[T]) (jobs []Job[T], types map[string]int) {
	t.Helper()
	all, err := pending(context.Background(), queue)
	if err != nil {
		t.Fatalf("jobtest: reading the queue: %v", err)
	}
	types = make(map[string]int)
	for _, m := range all {
		types[m.Type]++
		if m.Type != typ.Name() {
			continue
		}
		args, err := typ.Decode(deliveryOf(m))
		if err != nil {
			t.Fatalf("jobtest: %v", err)
		}
		jobs = append(jobs, Job[T]{Args: args, Message: m})
	}
	if len(jobs) == 0 {
		requireNotRouted(t, queue, typ)
	}
	return jobs, types
}

// requireNotRouted fails the test if the type's default destination has one of its jobs.
func requireNotRouted[T any](t testing.TB, queue settle.Publisher, typ job.Definition[T]) {
	t.Helper()
	to := hook.DestinationOf(typ)
	if to == "" {
		return
	}
	all, err := pendingAt(context.Background(), queue, to)
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && config.Setting == hook.SettingGroup {
		return // the table holds only one queue
	}
	if err != nil {
		t.Fatalf("jobtest: reading the queue %q: %v", to, err)
	}
	if slices.ContainsFunc(all, func(m settle.Message) bool { return m.Type == typ.Name() }) {
		t.Fatalf("jobtest: a job of type %q is in the queue %q, where the type's job.Defaults send it; pass that queue", typ.Name(), to)
	}
}

// pendingAt returns the messages of another queue of the same table or broker. It returns none for an
// outbox, whose own list covers all destinations.
func pendingAt(ctx context.Context, queue settle.Publisher, to string) ([]settle.Message, error) {
	switch q := queue.(type) {
	case interface{ WithQueue(string) *settlemem.Queue }:
		return pending(ctx, q.WithQueue(to))
	case interface {
		WithQueue(string) engine.TxPublisher
	}:
		return pending(ctx, q.WithQueue(to))
	case interface{ WithQueue(string) sqlq.Browser }:
		return pending(ctx, q.WithQueue(to))
	}
	return nil, nil
}

func pending(ctx context.Context, queue any) (all []settle.Message, err error) {
	switch q := queue.(type) {
	case interface {
		Pending(context.Context) ([]settle.Message, error)
	}:
		return q.Pending(ctx)
	case interface {
		List(context.Context, sqlq.ListQuery) ([]sqlq.Info, string, error)
	}:
		for after := ""; ; {
			var page []sqlq.Info
			page, after, err = q.List(ctx, sqlq.ListQuery{After: after})
			for _, info := range page {
				if info.State == sqlq.StateDelayed {
					info.Message.Delay = max(time.Until(info.Due), 0)
				}
				if info.State != sqlq.StateCompleted {
					all = append(all, info.Message)
				}
			}
			if after == "" || err != nil {
				return all, err
			}
		}
	}
	return nil, fmt.Errorf("%T cannot list its messages; use a queue table, an outbox or a queue of package settlemem", queue)
}

// Delivery returns the first delivery of a job, with its arguments encoded. Change its fields, such
// as Attempt or Snoozes, and pass it to the router's Handler to test later deliveries.
//
// Header values have the types that a queue table delivers, such as int64 for an int. A value that a
// table cannot store is unchanged. The delivery has no job record; use a [Runner] for that.
func Delivery[T any](t testing.TB, typ job.Definition[T], args T, options ...job.Option) *settle.Delivery {
	t.Helper()
	return deliveryOf(asStored(messageOf(t, typ, args, options)))
}

func messageOf[T any](t testing.TB, typ job.Definition[T], args T, options []job.Option) settle.Message {
	t.Helper()
	m, err := typ.Message(args, options...)
	if err != nil {
		t.Fatalf("jobtest: %v", err)
	}
	return m
}

// asStored returns a copy of m as a queue table delivers it.
func asStored(m settle.Message) settle.Message {
	m.Body = slices.Clone(m.Body)
	m.Headers = m.Headers.Clone()
	for name, value := range m.Headers {
		stored, _ := engine.EncodeHeaders(&settle.Message{Headers: settle.Headers{name: value}})
		if text, ok := stored.(string); ok {
			decoded, _ := engine.DecodeHeaders([]byte(text)) // it was just encoded
			m.Headers[name] = decoded[name]
		}
	}
	return m
}

// Scheduled makes a job look like the run of a stored schedule, so that schedule.InstantOf returns name and at.
// Pass it to [Run], [Delivery] or [NewRunner].
func Scheduled(name string, at time.Time) job.Option {
	return func(m *settle.Message) error {
		return errors.Join(job.Header(headers.StoredSchedule, name)(m), job.Header(headers.StoredScheduleAt, at.UTC().Format(time.RFC3339Nano))(m))
	}
}

func deliveryOf(m settle.Message) *settle.Delivery {
	return &settle.Delivery{
		ID: m.ID, Key: m.Key, Body: m.Body, Headers: m.Headers, Attempt: 1, Published: time.Now(),
		CorrelationID: m.CorrelationID, Type: m.Type, ContentType: m.ContentType, ContentEncoding: m.ContentEncoding, ReplyTo: m.ReplyTo,
	}
}

// Run encodes a job, passes it through the router, and returns the handler's outcome. The type's
// timeout and backoff apply. Run fails the test if the router has no handler for the type. The
// job has an empty record in memory, so the handler can set a result, report progress and run steps.
func Run[T any](t testing.TB, router *job.Router, typ job.Definition[T], args T, options ...job.Option) settle.Outcome {
	t.Helper()
	requireRoute(t, router, typ.Name())
	return router.Handler()(t.Context(), withRecord(Delivery(t, typ, args, options...)))
}

// RunTx is like [Run] for a handler that runs in tx. It neither commits nor rolls back.
func RunTx[Tx, T any](t testing.TB, router *job.TxRouter[Tx], tx Tx, typ job.Definition[T], args T, options ...job.Option) settle.Outcome {
	t.Helper()
	requireRoute(t, &router.Router, typ.Name())
	return router.Handler()(t.Context(), tx, withRecord(Delivery(t, typ, args, options...)))
}

func withRecord(d *settle.Delivery) *settle.Delivery {
	d.Native = &memoryRecord{family: new(family)}
	return d
}

func requireRoute(t testing.TB, router *job.Router, name string) {
	t.Helper()
	if !router.Handles(name) {
		t.Fatalf("jobtest: the router has no handler for type %q", name)
	}
}
