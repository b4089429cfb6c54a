package main

import (
	"os"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

type rabbitMessage struct {
	Exchange, RoutingKey, ID, Body string
	Headers                        amqp.Table
}

// writeRabbit returns the declarations of a queue with delay levels and MaxCrashes, four messages that
// wait in its levels, and the mark that three crashes leave in its crash queue.
func writeRabbit() any {
	url := os.Getenv("SETTLE_RABBIT_URL")
	broker := must(rabbit.New(rabbit.Config{URLs: []string{url}}))
	source := &rabbit.QuorumQueue{Broker: broker, Queue: name, DeclareTopology: true, Delay: rabbit.DelayLevels{Max: 6 * time.Second}}
	if victim != "" {
		exitInHandler(source, deadLetter)
	}
	topology := must(source.Topology(crashOptions(deadLetter)))
	check(broker.Declare(ctx, topology))
	ch := must(must(amqp.Dial(url)).Channel())
	queues := map[string]amqp.Table{}
	for _, q := range topology.Queues {
		queues[q.Name] = rabbit.DeclaredArguments(q)
		must(ch.QueueDeclare(q.Name, true, false, false, false, queues[q.Name])) // fails if the arguments differ
		defer ch.QueueDelete(q.Name, false, false, false)
	}
	exchanges := map[string]string{}
	for _, e := range topology.Exchanges {
		exchanges[e.Name] = e.Kind
		defer ch.ExchangeDelete(e.Name, false, false)
	}

	consume := func(suffix string) <-chan amqp.Delivery {
		return must(ch.Consume(name+suffix, "", true, false, false, false, nil))
	}
	var messages []rabbitMessage
	take := func(from <-chan amqp.Delivery) {
		d := <-from
		delete(d.Headers, "x-delivery-count") // the server adds these on delivery
		delete(d.Headers, "x-acquired-count")
		messages = append(messages, rabbitMessage{d.Exchange, d.RoutingKey, d.MessageId, string(d.Body), d.Headers})
	}
	twoSeconds := consume(".retry.2s")
	fourSeconds := consume(".retry.4s")
	publisher := &rabbit.Publisher{Broker: broker, RoutingKey: name, Delay: source.Delay}

	delayed := message("delayed")
	delayed.Delay = 5 * time.Second
	check(publisher.Publish(ctx, delayed))
	take(fourSeconds)

	stop := serve(source, publisher, map[string]settle.Outcome{
		"retried": settle.RetryAfter(3*time.Second, errTimeout),
		"snoozed": settle.Snooze(4 * time.Second),
	})
	take(twoSeconds)
	take(fourSeconds)
	stop()

	check(publisher.Publish(ctx, message("deferred")))
	crash(name)
	settleNext(source, deadLetter, deferral)
	take(twoSeconds)

	check(publisher.Publish(ctx, message("killer")))
	for range 3 {
		crash(name)
	}
	take(consume(".suspects"))
	return map[string]any{"Exchanges": exchanges, "Queues": queues, "Bindings": topology.Bindings, "Messages": messages}
}
