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

// writeRabbit returns the declarations of Jobs, two messages that wait in its delay levels, and a dead
// letter.
func writeRabbit() any {
	url := os.Getenv("SETTLE_RABBIT_URL")
	broker := must(rabbit.New(rabbit.Config{URLs: []string{url}}))
	source := broker.Jobs(name)
	options := settle.JobOptions(1, deadLetter)
	options.Timeout = time.Minute
	options.MaxCrashes = 3
	topology := must(broker.Jobs(name).Topology(options))

	ch := must(must(amqp.Dial(url)).Channel())
	copies := make(chan amqp.Delivery, 3)
	intercept := func(queue string) {
		deliveries := must(ch.Consume(queue, "", true, false, false, false, nil))
		go func() { copies <- <-deliveries }()
	}
	runApp(source, &rabbit.Publisher{Broker: broker, RoutingKey: name}, time.Second, 3*time.Hour, func() {
		intercept(name + ".retry.1s")
		intercept(name + ".retry.8192s")
		intercept(deadLetter)
	})
	var messages []rabbitMessage
	for range cap(copies) {
		d := <-copies
		delete(d.Headers, "x-delivery-count") // the server adds these on delivery
		delete(d.Headers, "x-acquired-count")
		messages = append(messages, rabbitMessage{d.Exchange, d.RoutingKey, d.MessageId, string(d.Body), d.Headers})
	}

	// The declarations fail unless the app has declared the same.
	queues := map[string]amqp.Table{}
	for _, q := range topology.Queues {
		queues[q.Name] = rabbit.DeclaredArguments(q)
		must(ch.QueueDeclarePassive(q.Name, true, false, false, false, nil))
		must(ch.QueueDeclare(q.Name, true, false, false, false, queues[q.Name]))
		defer ch.QueueDelete(q.Name, false, false, false)
	}
	exchanges := map[string]string{}
	exchangeArguments := map[string]amqp.Table{}
	for _, e := range topology.Exchanges {
		exchanges[e.Name] = e.Kind
		if e.Alternate != "" {
			exchangeArguments[e.Name] = amqp.Table{"alternate-exchange": e.Alternate}
		}
		check(ch.ExchangeDeclarePassive(e.Name, e.Kind, true, false, false, false, nil))
		check(ch.ExchangeDeclare(e.Name, e.Kind, true, false, false, false, exchangeArguments[e.Name]))
		defer ch.ExchangeDelete(e.Name, false, false)
	}
	return map[string]any{
		"Exchanges": exchanges, "ExchangeArguments": exchangeArguments, "Queues": queues,
		"Bindings": topology.Bindings, "Messages": messages,
	}
}
