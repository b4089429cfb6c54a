package main

import (
	"os"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle/rabbit"
)

// writeRabbit returns the declarations of Jobs, two messages that wait in its delay levels, and a dead
// letter.
func writeRabbit() any {
	url := os.Getenv("SETTLE_RABBIT_URL")
	broker := must(rabbit.New(rabbit.Config{URLs: []string{url}}))
	ch := must(must(amqp.Dial(url)).Channel())
	var retried, backingOff, dead <-chan amqp.Delivery
	runApp(broker.Jobs(name), &rabbit.Publisher{Broker: broker, RoutingKey: name}, time.Second, 3*time.Hour, func() {
		retried = intercept(ch, name+".retry.1s")
		backingOff = intercept(ch, name+".retry.8192s")
		dead = intercept(ch, deadLetter)
	})
	return dumpRabbit(broker, ch, <-retried, <-backingOff, <-dead)
}
