package cookbook

import (
	"context"
	"fmt"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar"
)

func Example_pulsarBroadcast() {
	broker, err := pulsar.New(pulsar.Config{URL: "pulsar://localhost:6650"})
	if err != nil {
		panic(err)
	}
	defer broker.Close(context.Background())
	// Each instance gets its own non-durable subscription, which ends with its connection.
	// An instance misses the messages published while it is disconnected.
	changes := &pulsar.Subscription{Broker: broker, Topic: "price-changes", SubscriptionName: "cache", Broadcast: true}
	var prices sync.Map
	rt := &settle.Runtime{} // no app: an eviction needs no retries or dead letters
	rt.Handle(changes, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		prices.Delete(d.Key)
		return settle.Ack()
	}, settle.Options{})
	fmt.Println("ended:", rt.Run(context.Background()))
}
