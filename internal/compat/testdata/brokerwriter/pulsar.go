package main

import (
	"os"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar"
)

type pulsarMessage struct {
	Body       string
	Key        string `json:",omitempty"`
	Properties map[string]string
}

// writePulsar returns the records that each of three crashes adds to the crash log, the ledger whose
// entry 0 caused them, and three delayed copies.
func writePulsar() any {
	config := pulsar.Config{URL: os.Getenv("SETTLE_PULSAR_URL"), Token: os.Getenv("SETTLE_PULSAR_TOKEN")}
	broker := must(pulsar.New(config))
	if victim != "" {
		exitInHandler(&pulsar.Subscription{Broker: broker, Topic: name, SubscriptionName: "settle"}, deadLetter)
	}
	raw := must(client.NewClient(client.ClientOptions{
		URL: config.URL, Authentication: client.NewAuthenticationToken(config.Token), Logger: log.DefaultNopLogger(),
	}))
	read := func(topic string) client.Reader {
		return must(raw.CreateReader(client.ReaderOptions{Topic: topic, StartMessageID: client.EarliestMessageID()}))
	}

	topic := read(name)
	check((&pulsar.Publisher{Broker: broker, Topic: name}).Publish(ctx, message("killer")))
	ledger := must(topic.Next(ctx)).ID().LedgerID()
	crashLog := read(deadLetter + "-crashes")
	crashes := make([][]pulsarMessage, 3)
	for i := range crashes {
		crash(name)
		for crashLog.HasNext() {
			crashes[i] = append(crashes[i], nextMessage(crashLog))
		}
	}

	outcomes := map[string]settle.Outcome{
		"retried":     settle.RetryAfter(time.Minute, errTimeout),
		"snoozed":     settle.Snooze(time.Minute),
		"backing-off": settle.RetryAfter(100*365*24*time.Hour, errTimeout),
	}
	delaying := &pulsar.Subscription{Broker: broker, Topic: name + ".delays", SubscriptionName: "settle", DurableDelays: true}
	topic = read(delaying.Topic)
	stop := serve(delaying, &pulsar.Publisher{Broker: broker, Topic: delaying.Topic}, outcomes)
	defer stop()
	copies := map[string]pulsarMessage{}
	for len(copies) < len(outcomes) {
		if m := nextMessage(topic); m.Properties[pulsar.PropertyFor] != "" {
			copies[m.Body] = m
		}
	}
	return map[string]any{"Ledger": ledger, "Crashes": crashes, "Copies": copies}
}

func nextMessage(r client.Reader) pulsarMessage {
	m := must(r.Next(ctx))
	return pulsarMessage{Body: string(m.Payload()), Key: m.Key(), Properties: m.Properties()}
}
