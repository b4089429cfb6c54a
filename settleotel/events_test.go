package settleotel_test

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleotel"
)

// archive is a source that defines the custom event "archived".
type archive struct{ settle.Source }

func (a archive) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	c, err := a.Source.Open(ctx, r)
	return archiving{c}, err
}

type archiving struct{ settle.Consumer }

func (a archiving) Traits() settle.Traits {
	t := a.Consumer.Traits()
	t.Events = map[string]func(settle.Args) error{"archived": func(settle.Args) error { return nil }}
	return t
}

func (a archiving) Settle(ctx context.Context, batch []settle.Settlement) {
	as := slices.Clone(batch)
	for i := range as {
		if as[i].Verdict.Event != nil {
			as[i].Verdict = settle.Verdict{Action: settle.ActionAck}
		}
	}
	a.Consumer.Settle(ctx, as)
	for i := range as {
		batch[i].Err = as[i].Err
	}
}

// Spans and metrics use the name of a custom event. On a source without custom events, they use the
// fallback outcome.
func TestEvent_NameIsInSpansAndMetrics(t *testing.T) {
	all := newTraced(t, settleotel.Config{})
	m := newMeasured(t)
	m.Observe(&all.rt)
	archived := func(context.Context, *settle.Delivery) settle.Outcome {
		return settle.Event("archived", nil).Or(settle.Drop(errFlaky))
	}
	orders := all.broker.Queue("orders")
	mails := all.broker.Queue("mails")
	all.rt.Handle(archive{orders}, archived, settle.Options{})
	all.rt.Handle(mails, archived, settle.Options{})
	require.NoError(t, orders.Publish(t.Context(), settle.Message{}))
	require.NoError(t, mails.Publish(t.Context(), settle.Message{}))
	all.run(t, "orders", "mails")

	assert.Equal(t, "archived", attributes(all.named(t, "process orders")[0])["settle.outcome"])
	assert.Equal(t, "archived", attributes(all.named(t, "archived orders")[0])["settle.outcome"])
	assert.Equal(t, "drop", attributes(all.named(t, "process mails")[0])["settle.outcome"])
	points := m.points(t)
	assert.EqualValues(t, 1, points["settle.handled.messages orders archived"])
	assert.EqualValues(t, 1, points["settle.handled.messages mails drop"])
}
