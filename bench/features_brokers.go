package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/rabbit"
)

// This file lists the features of the brokers. Each runs on the source that the broker's Jobs returns.

// retryDelay is part of the time of a delayed retry, also for the raw client.
const retryDelay = time.Second

var brokerFeatures = []feature{
	{name: "publishing, one call", size: 500, settle: publishAll(0), plain: fillQueue},
	{name: "publishing, one per call", size: 50, settle: concurrently(publishOne), plain: concurrently(publishOneRaw)},
	{name: "consuming", size: 300, setUp: fillQueue, settle: consumeWith(settle.Ack(), settle.Options{}), plain: consumeRaw},
	{name: "consuming in lanes", size: 300, setUp: fillQueue, settle: consumeWith(settle.Ack(), settle.Options{Lane: laneByKey}), plain: consumeRaw},
	{name: "batch handlers", size: 300, setUp: fillQueue, settle: consumeBatches, plain: consumeRaw},
	{name: "retries after 1 s", size: 50, setUp: fillQueue, settle: retryAll, plain: retryRaw},
	{name: "dead-lettering", size: 50, setUp: fillQueue, settle: deadLetterAll, plain: forwardRaw},
	{name: "`deadletter.List`, all pages", size: 100, setUp: fillDead, settle: pageDead, plain: consumeRaw},
	{name: "`deadletter.Redrive`", size: 50, setUp: fillDead, settle: changeDead(deadletter.Redrive), plain: forwardRaw},
	{name: "`deadletter.Delete`", size: 50, setUp: fillDead, settle: changeDead(deadletter.Delete), plain: consumeRaw},
	{name: "`settle publish`", via: viaCommand, size: 500, settle: brokerCommand("publish", "{queue}", "-"), plain: fillQueue},
	{name: "`settle status`", via: viaCommand, size: 500, shares: "backlog", setUp: fillQueue, settle: brokerCommand("status", "{queue}"), plain: countRaw},
	{name: "`settle dead list`", via: viaCommand, size: 50, setUp: fillDead, settle: brokerCommand("dead", "list", "{dead}"), plain: consumeRaw},
	{name: "`settle dead redrive`", via: viaCommand, size: 50, setUp: fillDead, settle: brokerCommand("dead", "redrive", "-all", "{dead}"), plain: forwardRaw},
}

// delayFeatures do not concern Kafka.
var delayFeatures = []feature{{name: "publishing with a delay", size: 200, settle: publishAll(time.Second), plain: fillQueue}}

// jobsSource is the result of a broker's Jobs.
type jobsSource interface {
	settle.DefaultDeadLetterSource
	settle.Source
	settle.Publisher
	deadletter.Source
	Prepare(context.Context, settle.Options) error
}

// featureBroker has the queues of one measurement.
type featureBroker struct {
	raw         everydayClient
	queue, copy string // the raw client forwards from the first to the second
	in, out     sink
	source      jobsSource
	flags, env  []string // of the command
}

// brokerBackend gives each set-up new queues. connect fills in settle's side, and returns a function that
// closes it and deletes the queues that settle has added.
func brokerBackend(e everydayBroker, connect func(*featureBroker) (end func(), err error), areas ...featureArea) featureBackend {
	var ending sync.WaitGroup
	open := func(ctx context.Context, b *featureBench, _ int) (err error) {
		f := &featureBroker{raw: e.raw}
		b.broker, b.app = f, app.NewWithoutDB(app.Config{Logger: slog.New(slog.DiscardHandler), UI: openUI})
		endLater := func(end func()) { b.cleanUps = append(b.cleanUps, func() { ending.Go(end) }) } // RabbitMQ's takes a second
		if f.queue, f.in, _, err = e.input(ctx); err != nil {
			return err
		}
		endLater(f.in.end)
		if f.copy, f.out, _, err = e.input(ctx); err != nil {
			return err
		}
		endLater(f.out.end)
		end, err := connect(f)
		if err != nil {
			return err
		}
		endLater(end)
		return f.source.Prepare(ctx, f.options())
	}
	return featureBackend{name: e.name, about: e.about, open: open, end: ending.Wait, areas: areas}
}

func brokerBackends() (all []featureBackend) {
	common, delay := featureArea{"broker", brokerFeatures}, featureArea{"broker", delayFeatures}
	for _, e := range everydayBrokers() {
		switch e.name {
		case "rabbit":
			all = append(all, brokerBackend(e, rabbitJobs, common, delay))
		case "kafka":
			all = append(all, brokerBackend(e, kafkaJobs, common))
		case "pulsar":
			all = append(all, brokerBackend(e, pulsarJobs, common, delay))
		}
	}
	return all
}

func rabbitJobs(f *featureBroker) (func(), error) {
	b, err := rabbit.New(rabbit.Config{URLs: []string{configuredRabbit.url}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err
	}
	source := b.Jobs(f.queue)
	f.source, f.env = source, []string{"SETTLE_URL=" + configuredRabbit.url}
	added, err := source.Topology(f.options())
	return func() {
		_ = b.Close(context.Background())
		time.Sleep(time.Second) // as in declare
		conn, err := amqp.Dial(configuredRabbit.url)
		if err != nil {
			return
		}
		defer conn.Close()
		ch, err := conn.Channel()
		for i := 0; i < len(added.Queues) && err == nil; i++ {
			if name := added.Queues[i].Name; strings.Contains(name, f.queue) { // all queues share the delay levels
				_, err = ch.QueueDelete(name, false, false, false)
			}
		}
	}, err
}

func kafkaJobs(f *featureBroker) (func(), error) {
	b, err := kafkaBroker()
	if err != nil {
		return nil, err
	}
	source := b.Jobs(f.queue, f.queue)
	f.source, f.flags, f.env = source, []string{"-subscription", f.queue}, []string{"SETTLE_URL=kafka://" + kafkaBrokers[0]}
	return func() {
		_ = b.Close(context.Background())
		if admin, err := kadm.NewOptClient(kgo.SeedBrokers(kafkaBrokers...)); err == nil {
			defer admin.Close()
			dead := source.DeadLetterName()
			_, _ = admin.DeleteTopics(context.Background(), source.RetryTopic, source.RedriveTopic, dead, dead+".removed", strings.TrimSuffix(dead, "dead")+"checkpoints")
		}
	}, nil
}

func pulsarJobs(f *featureBroker) (func(), error) {
	server := configuredPulsar
	b, err := server.broker()
	if err != nil {
		return nil, err
	}
	source := b.Jobs(f.queue, pulsarSubscription)
	f.source, f.flags, f.env = source, []string{"-subscription", pulsarSubscription}, []string{"SETTLE_URL=" + server.url, "SETTLE_TOKEN=" + server.token}
	return func() {
		_ = b.Close(context.Background())
		for _, purpose := range []string{"retry", "dead", "dead-crashes"} {
			server.drop(f.queue + "-" + pulsarSubscription + "-" + purpose)
		}
	}, nil
}

func (f *featureBroker) options() settle.Options {
	return settle.JobOptions(presetWorkers, f.source.DefaultDeadLetter())
}

func fillQueue(ctx context.Context, b *featureBench, n int) error { return b.broker.in.send(ctx, n) }

// fillDead leaves n dead letters, and n messages in the queue for the raw client.
var fillDead = inOrder(fillQueue, deadLetterAll, fillQueue)

func publishAll(delay time.Duration) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		msgs := typedMessages(n)
		for i := range msgs {
			msgs[i].Delay = delay
		}
		return b.broker.source.Publish(ctx, msgs...)
	}
}

func publishOne(ctx context.Context, b *featureBench, _ int) error { return publishAll(0)(ctx, b, 1) }

func publishOneRaw(ctx context.Context, b *featureBench, _ int) error { return fillQueue(ctx, b, 1) }

func countRaw(ctx context.Context, b *featureBench, _ int) error {
	_, err := b.broker.in.count(ctx)
	return err
}

func consumeWith(o settle.Outcome, options settle.Options) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		return b.handle(ctx, n, func(h settle.Handler) { b.app.Consume(b.broker.source, presetWorkers, h, app.With(options)) }, always(o))
	}
}

var deadLetterAll = consumeWith(settle.DeadLetter(errFailed), settle.Options{})

func consumeBatches(ctx context.Context, b *featureBench, n int) error {
	return b.handleBatches(ctx, n, b.broker.source, b.broker.options())
}

func retryAll(ctx context.Context, b *featureBench, n int) error {
	return b.handle(ctx, 2*n, func(h settle.Handler) { b.app.Consume(b.broker.source, presetWorkers, h) }, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Attempt == 1 {
			return settle.RetryAfter(retryDelay, errFailed)
		}
		return settle.Ack()
	})
}

func noWork(context.Context) error { return nil }

func consumeRaw(ctx context.Context, b *featureBench, n int) error {
	return b.broker.raw.consume(ctx, b.broker.queue, n, presetWorkers, noWork)
}

// forwardRaw publishes a copy of each message before its ack.
func forwardRaw(ctx context.Context, b *featureBench, n int) error {
	f := b.broker
	return f.raw.consume(ctx, f.queue, n, presetWorkers, func(ctx context.Context) error { return f.out.send(ctx, 1) })
}

func retryRaw(ctx context.Context, b *featureBench, n int) error {
	err := forwardRaw(ctx, b, n)
	wait(ctx, retryDelay)
	return cmp.Or(err, b.broker.raw.consume(ctx, b.broker.copy, n, presetWorkers, noWork))
}

// brokerCommand returns a task that runs the command, with n bodies as its input. {queue} and {dead} stand
// for the queues.
func brokerCommand(args ...string) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		f := b.broker
		names := strings.NewReplacer("{queue}", f.queue, "{dead}", f.source.DefaultDeadLetter())
		cmd := exec.CommandContext(ctx, b.command, f.flags...)
		for _, arg := range args {
			cmd.Args = append(cmd.Args, names.Replace(arg))
		}
		cmd.Env = append(os.Environ(), f.env...)
		cmd.Stdin = strings.NewReader(strings.Repeat(string(payload)+"\n", n))
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
}
