package cookbook

import (
	"context"
	"fmt"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/pulsar"
)

func Example_pulsarTopicPattern() {
	broker, err := pulsar.New(pulsar.Config{URL: "pulsar://localhost:6650"})
	if err != nil {
		panic(err)
	}
	defer broker.Close(context.Background())
	listed := &pulsar.Subscription{
		Broker: broker, SubscriptionName: "audit", DurableDelays: true, RetryTopic: "refunds-audit-retry",
		Topics: []string{"refunds", "chargebacks"},
	}
	matched := &pulsar.Subscription{
		Broker: broker, SubscriptionName: "audit", DurableDelays: true, RetryTopic: "audit-retry",
		TopicPattern: "public/default/orders-.*", // new topics are found within DiscoveryInterval
	}
	audit := func(_ context.Context, d *settle.Delivery) settle.Outcome {
		var m client.Message
		if d.As(&m) {
			fmt.Printf("%s: %s\n", m.Topic(), d.Body)
		}
		return settle.Ack()
	}
	a := app.NewWithoutDB(app.Config{})
	a.Consume(listed, 8, audit)
	a.Consume(matched, 8, audit)
	fmt.Println("ended:", a.Run(context.Background()))
}
