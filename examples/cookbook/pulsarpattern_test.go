package cookbook

import (
	"context"
	"fmt"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar"
)

func Example_pulsarTopicPattern() {
	broker, err := pulsar.New(pulsar.Config{URL: "pulsar://localhost:6650"})
	if err != nil {
		panic(err)
	}
	defer broker.Close(context.Background())
	// A fixed list of topics.
	listed := &pulsar.Subscription{Broker: broker, Topics: []string{"refunds", "chargebacks"}, SubscriptionName: "audit"}
	// Every topic that matches a regular expression. New topics are found within DiscoveryInterval.
	matched := &pulsar.Subscription{Broker: broker, TopicPattern: "public/default/orders-.*", SubscriptionName: "audit"}
	audit := func(_ context.Context, d *settle.Delivery) settle.Outcome {
		var m client.Message
		if d.As(&m) {
			fmt.Printf("%s: %s\n", m.Topic(), d.Body)
		}
		return settle.Ack()
	}
	rt := &settle.Runtime{}
	rt.Handle(listed, audit, settle.Options{})
	rt.Handle(matched, audit, settle.Options{MaxAttempts: 5, DeadLetter: "audit-dead"})
	fmt.Println("ended:", rt.Run(context.Background()))
}
