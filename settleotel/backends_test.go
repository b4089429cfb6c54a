package settleotel_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleotel"
)

func TestPublishing_OnlyDatabasesHaveTableDestinations(t *testing.T) {
	for broker, want := range map[string]string{
		"kafka": "b", "pulsar": "b", "rabbitmq": "b", "nats": "b",
		"postgres": "a/b", "mysql": "a/b", "sqlite": "a/b",
	} {
		all := newTraced(t, settleotel.Config{})
		require.NoError(t, settle.PublishThrough(t.Context(), all.Publishing(), settle.Place{Broker: broker, Queue: "a"}, []settle.Message{{To: "b"}},
			func(context.Context, settle.Place, []settle.Message) error { return nil }))
		assert.Contains(t, all.spans.GetSpans()[0].Attributes, attribute.String("messaging.destination.name", want), broker)
	}
}
