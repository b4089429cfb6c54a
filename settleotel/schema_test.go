package settleotel

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"go.opentelemetry.io/otel/attribute"

	"github.com/settlemq/settle"
)

func TestLabels_DistinguishSchemasAndControlNames(t *testing.T) {
	labels := func(p settle.Place) []attribute.KeyValue {
		p.Broker = "postgres"
		p.Queue = "jobs/emails"
		return newPlace(placeKey{Place: p}).labels
	}
	released := []attribute.KeyValue{attribute.String("messaging.system.name", "postgres"), attribute.String("messaging.destination.name", "jobs/emails")}
	assert.Equal(t, released, labels(settle.Place{}))
	assert.Equal(t, append(released, attribute.String("db.namespace", "a")), labels(settle.Place{Schema: "a"}))
	assert.Equal(t, append(released, attribute.String("settle.control_name", "a")), labels(settle.Place{Control: "a"}))
}
