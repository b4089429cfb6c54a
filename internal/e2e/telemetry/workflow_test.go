package telemetry_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleotel"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var (
	checkout = job.Define[int]("checkout", job.Backoff(settle.Backoff{Base: time.Millisecond}))
	pack     = job.Define[int]("pack")
	paid     = job.DefineSignal[int]("paid")
	chat     = job.DefineMailbox[int]("chat")

	errDeclined = errors.New("declined")
)

// tracedApp is an app on SQLite that records its spans.
type tracedApp struct {
	*app.App[*sqlite.Queue]
	t      *testing.T
	db     *sqlite.DB
	orders *sqlite.Queue
	tracer trace.Tracer
	spans  *tracetest.InMemoryExporter
}

func newTracedApp(t *testing.T) *tracedApp {
	a := &tracedApp{t: t, spans: tracetest.NewInMemoryExporter()}
	provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(a.spans))
	a.tracer = provider.Tracer("test")
	tel, err := settleotel.New(settleotel.Config{TracerProvider: provider})
	require.NoError(t, err)
	a.db, err = sqlite.Open(filepath.Join(t.TempDir(), "jobs.db"), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, a.db.Close()) })
	a.App = app.New(a.db, app.Config{Telemetry: tel, Logger: slog.New(slog.DiscardHandler)})
	a.orders = a.Queue("orders", 1)
	return a
}

// run runs one checkout to its end, and returns its error. during may be nil.
func (a *tracedApp) run(handler func(context.Context, *settle.Delivery) error, during func(id string)) error {
	checkout.Work(a.Router, func(ctx context.Context, _ int, d *settle.Delivery) error { return handler(ctx, d) })
	require.NoError(a.t, a.Migrate(a.t.Context()))
	ctx, cancel := context.WithTimeout(a.t.Context(), time.Minute)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { assert.NoError(a.t, a.Run(ctx)) })
	id, err := checkout.Enqueue(ctx, a.orders, 42)
	require.NoError(a.t, err)
	if during != nil {
		during(id)
	}
	_, err = job.Wait[struct{}](ctx, a.orders, id)
	return err
}

// runs returns the spans of the checkout's runs, in their order.
func (a *tracedApp) runs() []tracetest.SpanStub {
	return slices.DeleteFunc(a.spans.GetSpans(), func(s tracetest.SpanStub) bool { return s.Name != "process jobs/orders" })
}

// below describes the spans that the handler has started below a span, one per line.
func (a *tracedApp) below(parent tracetest.SpanStub, indent string) string {
	var lines strings.Builder
	for _, s := range a.spans.GetSpans() {
		if s.Parent.SpanID() != parent.SpanContext.SpanID() || s.SpanKind == trace.SpanKindClient || s.SpanKind == trace.SpanKindConsumer {
			continue
		}
		lines.WriteString(indent + s.Name)
		for _, attr := range s.Attributes {
			if slices.Contains([]string{"settle.step.name", "settle.step.iteration", "settle.outcome", "messaging.destination.name"}, string(attr.Key)) {
				lines.WriteString(" [" + attr.Value.String() + "]")
			}
		}
		if s.Status.Code == codes.Error {
			lines.WriteString(" ERROR " + s.Status.Description)
		}
		lines.WriteString("\n" + a.below(s, indent+"  "))
	}
	return lines.String()
}

func (a *tracedApp) tree() string {
	tree := "\n"
	for i, run := range a.runs() {
		tree += fmt.Sprintf("run %d\n%s", i+1, a.below(run, "  "))
	}
	return tree
}

func TestStepSpans_CoverOnlyFunctionsThatRun(t *testing.T) {
	a := newTracedApp(t)
	var books, prints int
	err := a.run(func(ctx context.Context, _ *settle.Delivery) error {
		_, err := job.Step(ctx, "charge 42", func(ctx context.Context) (int, error) {
			_, span := a.tracer.Start(ctx, "POST /charges")
			span.End()
			return 1, nil
		})
		if err != nil {
			return err
		}
		_, _, err = job.Try(ctx, "ship", func(context.Context) (int, error) { return 0, settle.Permanent(errDeclined) })
		if err != nil {
			return err
		}
		_, err = job.StepTx(ctx, a.db, "book", func(context.Context, *sql.Tx) (int, error) {
			if books++; books == 1 {
				return 0, errDeclined
			}
			return 1, nil
		})
		if err != nil {
			return err
		}
		_, err = job.Loop(ctx, "pages", 0, func(ctx context.Context, page int) (int, bool, error) {
			_, err := job.Step(ctx, "print", func(context.Context) (int, error) {
				switch prints++; prints {
				case 2:
					return 0, job.Snooze(0)
				case 3:
					panic("paper jam")
				}
				return 1, nil
			})
			return page + 1, page < 1, err
		})
		return err
	}, nil)
	require.NoError(t, err)

	assert.Equal(t, `
run 1
  step checkout [charge 42]
    POST /charges
  step checkout [ship] ERROR job: step "ship": declined
  step checkout [book] ERROR job: step "book": declined
run 2
  step checkout [book]
  step checkout [pages] [1]
    step checkout [print]
  step checkout [pages] [2] [snooze]
    step checkout [print] [snooze]
run 3
  step checkout [pages] [2] ERROR its function panicked or exited its goroutine
    step checkout [print] ERROR its function panicked or exited its goroutine
run 4
  step checkout [pages] [2]
    step checkout [print]
`, a.tree())
}

func TestChildSpans_NameTheQueueOfTheChildren(t *testing.T) {
	a := newTracedApp(t)
	a.Queue("parcels", 1)
	a.Router.Use(pack)
	pack.Work(a.Router, func(context.Context, int, *settle.Delivery) error { return nil })
	err := a.run(func(ctx context.Context, _ *settle.Delivery) error {
		_, err := job.Step(ctx, "fulfil", func(ctx context.Context) (int, error) {
			children, err := pack.Map(ctx, "all", []int{1, 2}, job.To("parcels"))
			return len(children), err
		})
		return err
	}, nil)
	require.NoError(t, err)

	assert.Equal(t, `  step checkout [fulfil] [snooze]
    send jobs/parcels [jobs/parcels]
`, a.below(a.runs()[0], "  "))
}

func TestSenderLink_IsOnlyOnTheRunThatReceives(t *testing.T) {
	a := newTracedApp(t)
	a.Router.Use(paid, chat)
	waits := []func(context.Context) (int, bool, error){
		func(ctx context.Context) (int, bool, error) { return paid.For("early").Await(ctx, time.Hour) },
		func(ctx context.Context) (int, bool, error) { return paid.Await(ctx, time.Hour) },
		func(ctx context.Context) (int, bool, error) { return chat.Receive(ctx, "next", time.Hour) },
	}
	var want []string // the links that the runs should have
	var runs, received int
	sent := make(chan struct{})
	handler := func(ctx context.Context, _ *settle.Delivery) error {
		<-sent
		runs++
		for i, wait := range waits {
			if _, _, err := wait(ctx); err != nil {
				return err
			}
			// The run that receives a value fails without a further write, so that the next one replays the wait.
			if i == received {
				received++
				want = append(want, fmt.Sprintf("run %d: %s", runs, []string{"paid/early", "paid", "chat"}[i]))
				return errDeclined
			}
		}
		return nil
	}
	senders := map[trace.TraceID]string{}
	request := func(name string) context.Context {
		ctx, span := a.tracer.Start(t.Context(), "request")
		defer span.End()
		senders[span.SpanContext().TraceID()] = name
		return ctx
	}
	awaitStep := func(id, step string) {
		require.Eventually(t, func() bool {
			all, err := a.WhyWaiting(t.Context(), id)
			return err == nil && len(all) == 1 && all[0].Step == step
		}, time.Minute, 5*time.Millisecond)
	}
	require.NoError(t, a.run(handler, func(id string) {
		assert.NoError(t, paid.For("early").Send(request("paid/early"), a.orders, id, 1))
		close(sent)
		awaitStep(id, "paid")
		require.NoError(t, paid.Send(request("paid"), a.orders, id, 1))
		awaitStep(id, "next")
		require.NoError(t, chat.Send(request("chat"), a.orders, id, 1))
	}))

	var links []string
	for i, run := range a.runs() {
		for _, link := range run.Links {
			name := senders[link.SpanContext.TraceID()]
			links = append(links, fmt.Sprintf("run %d: %s", i+1, name))
			assert.Equal(t, []attribute.KeyValue{attribute.String("settle.signal", name)}, link.Attributes)
		}
	}
	assert.Len(t, want, len(waits))
	assert.Equal(t, want, links)
}
