package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/rivertype"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/rabbit"
)

// This file sets up the libraries and the queues for the retries.

// retryQueue is a queue of a table, or the result of a broker's Jobs.
type retryQueue interface {
	settle.Source
	settle.Publisher
}

// settleRetries runs an app with its defaults. open returns a new queue, and a function that deletes it.
func settleRetries(open func(context.Context) (retryQueue, func() error, error)) retryLibrary {
	return retryLibrary{settleLibrary, func(ctx context.Context, delay time.Duration, work func(retryArgs) error) (*retryClient, error) {
		queue, remove, err := open(ctx)
		if err != nil {
			return nil, err
		}
		a := app.NewWithoutDB(app.Config{Logger: errorLogger})
		retryJob := job.Define[retryArgs](retryArgs{}.Kind())
		retryJob.Handle(a.Router, func(_ context.Context, j retryArgs, _ *settle.Delivery) settle.Outcome {
			if err := work(j); err != nil {
				return settle.RetryAfter(delay, err)
			}
			return settle.Ack()
		})
		sub := a.Consume(queue, presetWorkers, a.Router.Handler())
		ended := make(chan error, 1)
		go func() { ended <- a.Run(ctx) }()
		stop := func() error { return errors.Join(a.Runtime.Shutdown(ctx), <-ended, remove()) }
		if err := sub.WaitOpen(ctx); err != nil {
			return nil, errors.Join(err, stop())
		}
		enqueue := func(ctx context.Context, jobs []retryArgs) error {
			_, err := retryJob.EnqueueMany(ctx, queue, jobs)
			return err
		}
		return &retryClient{enqueue, stop}, nil
	}}
}

func (d database) retryQueue(ctx context.Context) (retryQueue, func() error, error) {
	t, err := d.create(ctx, jobsTable(), 0)
	if err != nil {
		return nil, nil, err
	}
	return t.queue, func() error {
		t.end()
		return nil
	}, nil
}

func retryQueueName() string { return fmt.Sprint("bench-retries-", time.Now().UnixNano()) }

func rabbitRetryQueue(context.Context) (retryQueue, func() error, error) {
	b, err := rabbit.New(rabbit.Config{URLs: []string{configuredRabbit.url}, Logger: errorLogger})
	if err != nil {
		return nil, nil, err
	}
	jobs := b.Jobs(retryQueueName())
	return jobs, func() error {
		topology, err := jobs.Topology(settle.Options{DeadLetter: jobs.Queue + ".dead", MaxCrashes: 1})
		return errors.Join(err, b.Close(context.Background()), configuredRabbit.deleteTopology(topology))
	}, nil
}

// kafkaRetryQueue returns a topic with one partition, which is what Prepare creates by default.
func kafkaRetryQueue(ctx context.Context) (retryQueue, func() error, error) {
	b, err := kafka.New(kafka.Config{Brokers: kafkaBrokers, Logger: errorLogger})
	if err != nil {
		return nil, nil, err
	}
	jobs := b.Jobs(retryQueueName(), "bench")
	remove := func() error {
		admin, err := kadm.NewOptClient(kgo.SeedBrokers(kafkaBrokers...))
		if err == nil {
			_, err = admin.DeleteTopics(ctx, jobs.Topic, jobs.RetryTopic, jobs.RedriveTopic, jobs.DeadLetterName(), jobs.Topic+"."+jobs.Group+".checkpoints")
			admin.Close()
		}
		return errors.Join(err, b.Close(ctx))
	}
	if err := jobs.Prepare(ctx, settle.Options{}); err != nil {
		return nil, nil, errors.Join(err, remove())
	}
	return jobs, remove, nil
}

func pulsarRetryQueue(ctx context.Context) (retryQueue, func() error, error) {
	b, err := configuredPulsar.broker()
	if err != nil {
		return nil, nil, err
	}
	jobs := b.Jobs(retryQueueName(), pulsarSubscription)
	return jobs, func() error {
		err := b.Close(ctx)
		for _, topic := range []string{jobs.Topic, jobs.RetryTopic, jobs.DeadLetterName(), jobs.DeadLetterName() + "-crashes"} {
			configuredPulsar.drop(topic)
		}
		return err
	}, nil
}

// fixedDelay is a retry policy of River.
type fixedDelay time.Duration

// NextRetry implements river.ClientRetryPolicy.
func (d fixedDelay) NextRetry(*rivertype.JobRow) time.Time { return time.Now().Add(time.Duration(d)) }

func startRiverRetries(ctx context.Context, delay time.Duration, work func(retryArgs) error) (*retryClient, error) {
	pool, _, driver, err := riverTable(ctx)
	if err != nil {
		return nil, err
	}
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(_ context.Context, j *river.Job[retryArgs]) error { return work(j.Args) }))
	config := riverConfig(workers, presetWorkers)
	config.RetryPolicy = fixedDelay(delay)
	client, err := river.NewClient(driver, config)
	if err == nil {
		err = client.Start(ctx)
	}
	if err != nil {
		pool.Close()
		return nil, err
	}
	enqueue := func(ctx context.Context, jobs []retryArgs) error {
		params := make([]river.InsertManyParams, len(jobs))
		for i, j := range jobs {
			params[i].Args = j
		}
		_, err := client.InsertMany(ctx, params)
		return err
	}
	return &retryClient{enqueue, func() error {
		defer pool.Close()
		return client.Stop(ctx)
	}}, nil
}

// startRawRabbitRetries copies a failed job to a quorum queue whose TTL is the delay, and acks it after the
// confirm. Each delivery has its own goroutine.
func startRawRabbitRetries(ctx context.Context, delay time.Duration, work func(retryArgs) error) (*retryClient, error) {
	queue, ch, remove, err := configuredRabbit.declare()
	if err != nil {
		return nil, err
	}
	waitQueue := queue + ".wait"
	_, err = ch.QueueDeclare(waitQueue, true, false, false, false, amqp.Table{
		amqp.QueueTypeArg: "quorum", amqp.QueueMessageTTLArg: delay.Milliseconds(), amqp.QueueOverflowArg: amqp.QueueOverflowRejectPublish,
		"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue, "x-dead-letter-strategy": "at-least-once",
	})
	err = errors.Join(err, ch.Confirm(false), ch.Qos(defaultPrefetch, 0, false))
	deliveries, consumeErr := ch.Consume(queue, queue, false, false, false, false, nil)
	if err := errors.Join(err, consumeErr); err != nil {
		remove()
		return nil, err
	}
	var handlers sync.WaitGroup
	var failures sync.Map
	handle := func(d amqp.Delivery) error {
		var j retryArgs
		err := json.Unmarshal(d.Body, &j)
		if err == nil && work(j) != nil {
			err = publishConfirmed(ctx, ch, waitQueue, j)
		}
		return errors.Join(err, d.Ack(false))
	}
	handlers.Go(func() {
		for d := range deliveries {
			handlers.Go(func() {
				if err := handle(d); err != nil {
					failures.Store(err.Error(), err)
				}
			})
		}
	})
	enqueue := func(ctx context.Context, jobs []retryArgs) error { return publishConfirmed(ctx, ch, queue, jobs...) }
	return &retryClient{enqueue, func() error {
		defer remove()
		err := ch.Cancel(queue, false)
		handlers.Wait()
		for _, failure := range failures.Range {
			err = errors.Join(err, failure.(error))
		}
		_, deleteErr := ch.QueueDelete(waitQueue, false, false, false)
		return errors.Join(err, deleteErr)
	}}, nil
}

// publishConfirmed publishes jobs to a queue, and waits for their confirms.
func publishConfirmed(ctx context.Context, ch *amqp.Channel, queue string, jobs ...retryArgs) error {
	confirms := make([]*amqp.DeferredConfirmation, len(jobs))
	for i, j := range jobs {
		body, err := json.Marshal(j)
		if err != nil {
			return err
		}
		if confirms[i], err = ch.PublishWithDeferredConfirm("", queue, false, false, amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}); err != nil {
			return err
		}
	}
	for _, confirm := range confirms {
		if acked, err := confirm.WaitContext(ctx); !acked {
			return errors.Join(errors.New("a publish was not confirmed"), err)
		}
	}
	return nil
}
