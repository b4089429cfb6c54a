package pulsar

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestWorkarounds_ActiveWithPinnedLibrary(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	var log logText
	b := v.broker(func(c *Config) { c.Logger = log.logger() })
	open(t, &Subscription{Broker: b, Topic: v.topic(0, subscriptionName), SubscriptionName: subscriptionName}, newJournal())
	b.inspected.Do(func() { t.Error("the consumer was not checked") })
	assert.NotContains(t, log.String(), "level=WARN")
}
