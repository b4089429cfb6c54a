// Command enqueuewriter lets a released commit prepare a broker's Jobs and enqueue typed jobs, and
// prints what the broker then holds as JSON. No consumer runs. It is built with
// ../brokerwriter/main.go and ../brokerdump. See ../generate.sh.
package main

import (
	"os"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
)

var task = job.Define[string]("task")

// jobs is the result of a broker's Jobs method.
type jobs interface {
	settle.Source
	settle.Publisher
}

// enqueue prepares q, and enqueues the three jobs that every broker supports.
func enqueue(q jobs) {
	check(app.NewWithoutDB(app.Config{}).Prepare(ctx, q))
	must(task.Enqueue(ctx, q, "expired", job.Expires(time.Minute)))
	must(task.Enqueue(ctx, q, "plain"))
	must(task.Enqueue(ctx, q, "options", job.ID("id-options"), job.Key("key-options"), job.Header("tenant", "müller"),
		job.AttemptLimit(1), job.TimeLimit(90*time.Minute)))
}

func writeKafka() any {
	address := os.Getenv("SETTLE_KAFKA_ADDR")
	group := name + "-billing"
	broker := must(kafka.New(kafka.Config{Brokers: []string{address}}))
	enqueue(broker.Jobs(name, group))
	return dumpKafka(address, group)
}

// writePulsar has no delayed job, because its due time is the broker's own metadata.
func writePulsar() any {
	config := pulsar.Config{URL: os.Getenv("SETTLE_PULSAR_URL"), Token: os.Getenv("SETTLE_PULSAR_TOKEN")}
	broker := must(pulsar.New(config))
	enqueue(broker.Jobs(name, "billing"))
	check(broker.Close(ctx))
	return dumpPulsar(config)
}

// writeRabbit adds two jobs that wait in the delay levels.
func writeRabbit() any {
	url := os.Getenv("SETTLE_RABBIT_URL")
	broker := must(rabbit.New(rabbit.Config{URLs: []string{url}}))
	q := broker.Jobs(name)
	enqueue(q)
	ch := must(must(amqp.Dial(url)).Channel())
	ready := intercept(ch, name)
	delayed := intercept(ch, name+".retry.1s")
	later := intercept(ch, name+".retry.8192s")
	must(task.Enqueue(ctx, q, "delayed", job.Delay(time.Second)))
	must(task.Enqueue(ctx, q, "later", job.Delay(3*time.Hour)))
	return dumpRabbit(broker, ch, <-ready, <-ready, <-ready, <-delayed, <-later)
}
