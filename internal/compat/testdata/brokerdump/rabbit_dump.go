package main

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

type rabbitMessage struct {
	Exchange, RoutingKey, ID, Body string
	Type, ContentType, Expiration  string    `json:",omitempty"`
	Timestamp                      time.Time `json:",omitzero"`
	Headers                        amqp.Table
}

// intercept consumes from queue with the plain client.
func intercept(ch *amqp.Channel, queue string) <-chan amqp.Delivery {
	return must(ch.Consume(queue, "", true, false, false, false, nil))
}

// dumpRabbit returns the declarations of Jobs with the app's defaults, and the intercepted messages.
// It deletes the queues and exchanges.
func dumpRabbit(broker *rabbit.Broker, ch *amqp.Channel, intercepted ...amqp.Delivery) any {
	var messages []rabbitMessage
	for _, d := range intercepted {
		delete(d.Headers, "x-delivery-count") // the server adds these on delivery
		delete(d.Headers, "x-acquired-count")
		messages = append(messages, rabbitMessage{
			Exchange: d.Exchange, RoutingKey: d.RoutingKey, ID: d.MessageId, Body: string(d.Body), Headers: d.Headers,
			Type: d.Type, ContentType: d.ContentType, Expiration: d.Expiration, Timestamp: d.Timestamp,
		})
	}
	options := settle.JobOptions(1, deadLetter)
	options.Timeout = time.Minute
	options.MaxCrashes = 3
	topology := must(broker.Jobs(name).Topology(options))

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
