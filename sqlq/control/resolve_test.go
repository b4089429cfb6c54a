package control

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func inTable(table, group string) settle.Place {
	return settle.Place{Broker: "postgres", Queue: table + "/" + group}
}

// methods calls each method that takes a name.
func methods(ctx context.Context, c *Control, name string) map[string]error {
	_, queueErr := c.Queue(ctx, name)
	_, historyErr := c.History(ctx, Hour, name)
	return map[string]error{
		"Queue":           queueErr,
		"History":         historyErr,
		"Pause":           c.Pause(ctx, name),
		"PauseUntil":      c.PauseUntil(ctx, name, time.Now().Add(time.Hour)),
		"Resume":          c.Resume(ctx, name),
		"SetLimit":        c.SetLimit(ctx, name, Limit{Rate: 1}),
		"SetDefaultLimit": c.SetDefaultLimit(ctx, name, Limit{Rate: 1}),
		"RemoveLimit":     c.RemoveLimit(ctx, name, ByQueue, ""),
		"Forget":          c.Forget(ctx, name),
	}
}

func (f *fleet) names() (names []string) {
	all, err := f.ctl.Queues(f.t.Context())
	require.NoError(f.t, err)
	for _, q := range all {
		names = append(names, q.Name)
	}
	return names
}

var placesByPlainName = map[string]settle.Place{
	"orders":    inTable("jobs", "orders"),
	"eu/orders": inTable("jobs", "eu/orders"),
	"invoices":  {Broker: "postgres", Schema: "billing", Queue: "jobs/invoices"},
	"mails":     {Broker: "mysql", Queue: "jobs/mails", Control: "shop/mails"},
	"refunds":   {Broker: "kafka", Queue: "refunds", Subscription: "billing"},
	"payouts":   onTopics("persistent://public/default/payouts"),
}

func TestPlainName_MeansItsQueueInEveryMethod(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		for plain, place := range placesByPlainName {
			full := place.ControlName()
			r := f.startAt(place, New(f.db, Options{Logger: silent}), ack)
			require.NoError(t, f.ctl.Pause(ctx, plain))
			require.True(t, f.state(full).Paused, plain)
			r.stop()
			require.NoError(t, f.ctl.Resume(ctx, plain))
			require.NoError(t, f.ctl.SetDefaultLimit(ctx, plain, Limit{Concurrency: 2}))
			require.NoError(t, f.ctl.SetLimit(ctx, plain, Limit{By: ByKey, Rate: 1}))
			require.NoError(t, f.ctl.RemoveLimit(ctx, plain, ByKey, ""))
			state := f.state(plain)
			assert.Equal(t, Queue{Name: full, Known: true, Limits: []Limit{{Concurrency: 2}}}, state)
			history, err := f.ctl.History(ctx, Hour, plain)
			require.NoError(t, err)
			assert.Equal(t, full, history[0].Queue)
			require.NoError(t, f.ctl.Forget(ctx, plain))
			assert.Empty(t, f.names())
		}
	})
}

func TestPlainName_AppliesToAQueueThatStartsLater(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		for plain, place := range placesByPlainName {
			require.NoError(t, f.ctl.Pause(ctx, plain))
			require.NoError(t, f.ctl.SetDefaultLimit(ctx, plain, Limit{Concurrency: 2}))
			r := f.startAt(place, New(f.db, Options{Logger: silent}), ack)
			require.True(t, r.Status().SharedPause, "%s starts paused", plain)
			assert.NotContains(t, f.names(), plain)
			assert.Equal(t, []Limit{{Concurrency: 2}}, f.state(place.ControlName()).Limits)

			require.NoError(t, f.ctl.SetDefaultLimit(ctx, plain, Limit{Concurrency: 3}))
			assert.Equal(t, []Limit{{Concurrency: 3}}, f.state(place.ControlName()).Limits, "it is still a default")
			r.stop()
		}
	})
}

func TestPlainName_AppliesIfTheChangeRacesWithTheStart(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	r := f.startAt(inTable("jobs", "orders"), f.ctl, ack)
	require.NoError(t, f.ctl.update(t.Context(), "orders", func(q *queueState) error {
		q.Paused = true
		q.Pending = true
		return nil
	}))
	f.awaitPauses([]*replica{r}, true)
}

func TestPlainName_YieldsToAnExactName(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		table := &placed{f.queue, inTable("jobs", "orders")}
		broker := &placed{f.queue, settle.Place{Broker: "rabbitmq", Queue: "orders"}}
		require.NoError(t, f.ctl.Pause(ctx, "orders"))
		f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			rt.Handle(table, ack, options(1))
			return rt.Handle(broker, ack, options(1))
		}).stop()
		require.NoError(t, f.ctl.SetLimit(ctx, "orders", Limit{Rate: 1}))
		assert.Equal(t, Queue{Name: "orders", Known: true, Paused: true, Limits: []Limit{{Rate: 1}}}, f.state("orders"))
		assert.Equal(t, Queue{Name: "jobs/orders", Known: true}, f.state("jobs/orders"))

		// The broker's queue has never started.
		require.NoError(t, f.ctl.Forget(ctx, "orders"))
		rt := new(settle.Runtime)
		rt.Handle(broker, ack, options(1))
		require.NoError(t, New(f.db, Options{Logger: silent, Runtime: rt}).Pause(ctx, "orders"))
		require.NoError(t, f.ctl.SetLimit(ctx, Exactly("orders"), Limit{Rate: 1}))
		assert.False(t, f.startAt(table.place, f.ctl, ack).Status().SharedPause)
		assert.Equal(t, Queue{Name: "jobs/orders", Known: true}, f.state("jobs/orders"))

		require.NoError(t, f.ctl.Forget(ctx, "orders"))
		assert.Equal(t, []string{"jobs/orders"}, f.names(), "Forget deletes the row of that name first")
	})
}

func TestPlainName_FailsIfAmbiguous(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		require.NoError(t, f.ctl.Pause(ctx, "orders"))
		both := func(rt *settle.Runtime) *settle.Subscription {
			rt.Handle(&placed{f.queue, inTable("jobs", "orders")}, ack, options(1))
			return rt.Handle(&placed{f.queue, onTopics("orders")}, ack, options(1))
		}
		const ambiguous = `"orders" is ambiguous: it fits "jobs/orders" and "orders/billing"`
		rt := &settle.Runtime{Control: f.ctl, Logger: silent}
		both(rt)
		starting, cancel := context.WithTimeout(ctx, sqltest.Deadline)
		defer cancel()
		require.ErrorContains(t, rt.Run(starting), ambiguous)

		f.startAt(settle.Place{Broker: "kafka", Queue: "refunds", Subscription: "orders"}, f.ctl, ack).stop()
		require.NoError(t, f.ctl.Forget(ctx, "orders"))
		f.run(f.ctl, both).stop()
		for method, err := range methods(ctx, f.ctl, "orders") {
			assert.ErrorContains(t, err, ambiguous, method)
		}
		assert.NotContains(t, f.names(), "orders")
	})
}

func TestName_IsLimitedAndNeverRepeatedWhole(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	ctx := t.Context()
	huge := strings.Repeat("x", 1<<20)
	for method, err := range methods(ctx, f.ctl, huge) {
		require.ErrorContains(t, err, "the limit is 16384", method)
		assert.True(t, settle.IsPermanent(err), method)
		assert.Less(t, len(err.Error()), 1000, method)
	}
	assert.Empty(t, f.names())
	assert.NoError(t, f.ctl.Pause(ctx, huge[:16384]))

	_, spanErr := f.ctl.History(ctx, Span(huge))
	for i, err := range []error{
		spanErr,
		f.ctl.SetLimit(ctx, huge, Limit{}),
		f.ctl.SetLimit(ctx, "jobs", Limit{By: By(huge), Rate: 1}),
		f.ctl.SetLimit(ctx, "jobs", Limit{By: ByHeader(huge), Rate: 1}),
		f.ctl.SetLimit(ctx, "jobs", Limit{By: ByKey, Key: huge, Rate: 1}),
		f.ctl.RemoveLimit(ctx, "jobs", By(huge), huge),
	} {
		require.Error(t, err, i)
		assert.Less(t, len(err.Error()), 1000, i)
	}
}
