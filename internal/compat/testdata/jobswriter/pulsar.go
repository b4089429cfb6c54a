package main

import (
	"os"
	"time"

	"github.com/settlemq/settle/pulsar"
)

// writePulsar returns the consumed topic and those that Jobs created, by name. The consumed topic has no
// messages, because all were acknowledged.
func writePulsar() any {
	config := pulsar.Config{URL: os.Getenv("SETTLE_PULSAR_URL"), Token: os.Getenv("SETTLE_PULSAR_TOKEN")}
	broker := must(pulsar.New(config))
	runApp(broker.Jobs(name, "billing"), &pulsar.Publisher{Broker: broker, Topic: name}, time.Minute, century, func() {})
	check(broker.Close(ctx))
	return dumpPulsar(config, name)
}
