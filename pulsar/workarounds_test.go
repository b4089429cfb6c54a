package pulsar

import (
	"runtime/debug"
	"testing"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/services"
)

func TestWorkarounds_WarnAboutOtherInternals(t *testing.T) {
	var log logText
	build := &debug.BuildInfo{Deps: []*debug.Module{{Path: libraryPath, Version: "v0.99.0"}}}
	checkLibrary(log.logger(), build, new(struct{ crypto.MessageMetadataSupplier }))
	checkConsumer(log.logger(), new(struct{ client.Consumer }))
	for _, want := range []string{"version=v0.99.0", withoutMetadata, withoutPermits, withoutQueues, pinLibrary} {
		assert.Contains(t, log.String(), want)
	}
}

func TestWorkarounds_ActiveWithPinnedLibrary(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	var log logText
	b := v.broker(func(c *Config) { c.Logger = log.logger() })
	open(t, &Subscription{Broker: b, Topic: v.topic(0, subscriptionName), SubscriptionName: subscriptionName}, newJournal())
	b.inspected.Do(func() { t.Error("the consumer was not checked") })
	assert.NotContains(t, log.String(), "level=WARN")
}
