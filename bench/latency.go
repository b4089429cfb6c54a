package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

var latencyPart = part{name: "latency", extras: []extra{{"from publish to handler", latencies}}}

const (
	lowLoad        = 500 // messages per second
	highLoad       = 0.7 // as a fraction of the highest rate
	latencyRun     = 4 * time.Second
	latencyRounds  = 15
	latencyWarm    = 10 // the first 1/latencyWarm of a run is discarded
	rateMessages   = 50_000
	latencyWorkers = 1
)

// latencyQueue is a queue with a raw publisher and the consumers to compare. Each consumer calls got
// for every message until ctx is done.
type latencyQueue struct {
	publish  func(ctx context.Context, body []byte) error
	raw, our func(ctx context.Context, got func(body []byte)) error
	receipts *latencyQueue // its raw consumer calls got at each publish confirmation; nil if that is not measured
	end      func()
}

func rabbitLatencyQueue(kind string) func(context.Context) (latencyQueue, error) {
	return func(context.Context) (latencyQueue, error) {
		s, err := findRabbit()
		if err != nil {
			return latencyQueue{}, err
		}
		queue, ch, end, err := s.declare(kind)
		return latencyQueue{
			publish: func(ctx context.Context, body []byte) error {
				return ch.PublishWithContext(ctx, "", queue, false, false, amqp.Publishing{Body: body, DeliveryMode: amqp.Persistent})
			},
			raw: func(ctx context.Context, got func([]byte)) error {
				return s.receive(ctx, queue, rabbitPrefetch, func(_ *amqp.Channel, in <-chan amqp.Delivery) error {
					for {
						select {
						case <-ctx.Done():
							return nil
						case d, open := <-in:
							if !open {
								return errors.New("the channel closed")
							}
							got(d.Body)
							if err := d.Ack(false); err != nil {
								return err
							}
						}
					}
				})
			},
			our: func(ctx context.Context, got func([]byte)) error {
				b, err := rabbit.New(rabbit.Config{URLs: []string{s.url}, Logger: slog.New(slog.DiscardHandler)})
				if err != nil {
					return err
				}
				return errors.Join(consumeWithRuntime(ctx, rabbitSource(b, kind, queue, false), got), b.Close(context.WithoutCancel(ctx)))
			},
			end: end,
		}, err
	}
}

func pulsarLatencyQueue(ctx context.Context) (latencyQueue, error) {
	s, err := findPulsar()
	if err != nil {
		return latencyQueue{}, err
	}
	c, err := s.client()
	if err != nil {
		return latencyQueue{}, err
	}
	topic, err := s.topic(ctx, c, 0, false)
	if err != nil {
		return latencyQueue{}, err
	}
	producer, err := c.CreateProducer(client.ProducerOptions{Topic: topic, DisableBatching: true, MaxPendingMessages: 10_000, SendTimeout: -1})
	return latencyQueue{
		publish: func(ctx context.Context, body []byte) error {
			producer.SendAsync(ctx, &client.ProducerMessage{Payload: body}, func(client.MessageID, *client.ProducerMessage, error) {})
			return nil
		},
		receipts: pulsarReceipts(producer),
		raw: func(ctx context.Context, got func([]byte)) error {
			consumer, err := c.Subscribe(client.ConsumerOptions{Topic: topic, SubscriptionName: pulsarSubscription, Type: client.Shared, ReceiverQueueSize: pulsarPrefetch})
			if err != nil {
				return err
			}
			defer consumer.Close()
			for {
				m, err := consumer.Receive(ctx)
				if ctx.Err() != nil {
					return nil
				}
				if err != nil {
					return err
				}
				got(m.Payload())
				if err := consumer.Ack(m); err != nil {
					return err
				}
			}
		},
		our: func(ctx context.Context, got func([]byte)) error {
			broker, err := s.broker()
			if err != nil {
				return err
			}
			return errors.Join(consumeWithRuntime(ctx, pulsarSource(broker, topic), got), broker.Close(context.WithoutCancel(ctx)))
		},
		end: func() {
			producer.Close()
			c.Close()
			s.drop(topic)
		},
	}, err
}

func pulsarReceipts(producer client.Producer) *latencyQueue {
	stored := make(chan []byte, lowLoad*latencyRun/time.Second+1) // holds a whole run
	return &latencyQueue{
		publish: func(ctx context.Context, body []byte) error {
			producer.SendAsync(ctx, &client.ProducerMessage{Payload: body}, func(_ client.MessageID, _ *client.ProducerMessage, err error) {
				if err == nil {
					stored <- body
				}
			})
			return nil
		},
		raw: func(ctx context.Context, got func([]byte)) error {
			for {
				select {
				case body := <-stored:
					got(body)
				case <-ctx.Done():
					return nil
				}
			}
		},
	}
}

// consumeWithRuntime runs a settle.Runtime until ctx is done.
func consumeWithRuntime(ctx context.Context, source settle.Source, got func([]byte)) error {
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(source, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		got(d.Body)
		return settle.Ack()
	}, settle.Options{Workers: latencyWorkers, Prefetch: 256})
	return rt.Run(ctx)
}

func latencies(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "Milliseconds from a raw client's publish to the handler, in one process. The high load is %.0f%% of the raw loop's peak rate. "+
		"Rounds: %d of %v.\n\n", 100*highLoad, latencyRounds, latencyRun)
	rows := [][]string{{"backend", "messages/s", "consumer", "p50", "p99", "p99.9", "ratios to raw"}}
	posts := []struct {
		name string
		open func(context.Context) (latencyQueue, error)
	}{
		{"RabbitMQ, classic", rabbitLatencyQueue("classic")},
		{"RabbitMQ, quorum", rabbitLatencyQueue("quorum")},
		{"Pulsar", pulsarLatencyQueue},
	}
	for _, one := range posts {
		p, err := one.open(ctx)
		var none noServiceError
		if errors.As(err, &none) {
			rows = append(rows, []string{one.name, none.what, "", "", "", "", ""})
			continue
		}
		var more [][]string
		if err == nil {
			more, err = p.compare(ctx, w, one.name, scale)
			if err == nil && p.receipts != nil {
				var row []string
				row, err = p.receipts.alone(ctx, w, one.name, scale)
				more = append(more, row)
			}
			p.end()
		}
		if err != nil {
			return fmt.Errorf("%s: %w", one.name, err)
		}
		rows = append(rows, more...)
	}
	table(w, rows)
	return nil
}

var quantiles = [...]struct {
	name string
	part float64
}{{"p50", 0.5}, {"p99", 0.99}, {"p99.9", 0.999}}

// waits are the quantiles of one run, in ms.
type waits [len(quantiles)]float64

func (p latencyQueue) compare(ctx context.Context, w *sheet, name string, scale int) (rows [][]string, err error) {
	var highest float64
	for range 2 { // the first warms up
		if highest, err = p.highest(ctx, rateMessages/scale); err != nil {
			return nil, err
		}
	}
	names := [...]string{"raw", "raw" + again, "settle"}
	consumers := [...]func(context.Context, func([]byte)) error{p.raw, p.raw, p.our}
	for load, rate := range [...]float64{lowLoad, highLoad * highest} {
		var rounds [len(names)][]waits
		for round := range len(names) * latencyRounds {
			i := (round + round/len(names)) % len(names) // a different consumer starts each round
			took, err := p.run(ctx, consumers[i], rate, max(time.Second, latencyRun/time.Duration(scale)))
			if err != nil {
				return nil, err
			}
			rounds[i] = append(rounds[i], took)
		}
		for i, who := range names {
			row := []string{name, fmt.Sprintf("%.0f", rate), who}
			ratios := []string{}
			for q := range quantiles {
				at := func(one waits) float64 { return one[q] }
				base, _, _ := of(slices.Concat(rounds[0], rounds[1]), at)
				took, _, _ := of(rounds[i], at)
				w.keep(fmt.Sprintf("%s, %s load, %s", name, [...]string{"low", "high"}[load], who), quantiles[q].name+", ms", each(rounds[i], at)...)
				row = append(row, spreadText(each(rounds[i], at), 2))
				ratios = append(ratios, fmt.Sprintf("%.2f", took/base))
			}
			rows = append(rows, append(row, strings.Join(ratios, ", ")))
		}
	}
	return rows, nil
}

// alone returns the report row for the time from a publish to its confirmation, at low load. No
// consumer contributes to that part of the latency.
func (p latencyQueue) alone(ctx context.Context, w *sheet, name string, scale int) ([]string, error) {
	const who = "none (publish receipt)"
	rounds := make([]waits, latencyRounds)
	for i := range rounds {
		var err error
		if rounds[i], err = p.run(ctx, p.raw, lowLoad, max(time.Second, latencyRun/time.Duration(scale))); err != nil {
			return nil, err
		}
	}
	row := []string{name, fmt.Sprint(lowLoad), who}
	for q := range quantiles {
		took := each(rounds, func(one waits) float64 { return one[q] })
		w.keep(name+", low load, "+who, quantiles[q].name+", ms", took...)
		row = append(row, spreadText(took, 2))
	}
	return append(row, ""), nil
}

// highest returns the rate at which the raw consumer receives messages that are published at full
// speed.
func (p latencyQueue) highest(ctx context.Context, n int) (float64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var left atomic.Int64
	left.Store(int64(n))
	ended := make(chan error, 1)
	began := time.Now()
	go func() {
		ended <- p.raw(ctx, func([]byte) {
			if left.Add(-1) == 0 {
				cancel()
			}
		})
	}()
	for range n {
		if err := p.publish(ctx, payload); err != nil && ctx.Err() == nil {
			return 0, err
		}
	}
	err := <-ended
	return float64(n) / time.Since(began).Seconds(), err
}

var latencyRuns atomic.Uint64

// run publishes at a constant rate, independent of the consumer, and returns the p50, p99 and p99.9
// latency.
func (p latencyQueue) run(ctx context.Context, consume func(context.Context, func([]byte)) error, rate float64, length time.Duration) (q waits, err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	n := int(rate * length.Seconds())
	took := make([]time.Duration, 0, n)
	zero := time.Now()
	run := latencyRuns.Add(1)
	ended := make(chan error, 1)
	ready := make(chan struct{})
	go func() {
		ended <- consume(ctx, func(body []byte) { // called from one goroutine
			sent := time.Duration(binary.BigEndian.Uint64(body))
			switch {
			case binary.BigEndian.Uint64(body[8:]) != run: // left over from an earlier run, which acked it too late
				return
			case sent == 0:
				close(ready)
				return
			}
			if took = append(took, time.Since(zero)-sent); len(took) == n {
				cancel()
			}
		})
	}()
	send := func(at time.Duration) error {
		body := slices.Clone(payload)
		binary.BigEndian.PutUint64(body, uint64(at))
		binary.BigEndian.PutUint64(body[8:], run)
		return p.publish(ctx, body)
	}
	if err := send(0); err != nil {
		return q, err
	}
	select {
	case <-ready:
	case err := <-ended:
		return q, errors.Join(err, errors.New("the consumer ended"))
	}
	began := time.Now()
	for i := range n {
		if wait := time.Duration(float64(i)/rate*float64(time.Second)) - time.Since(began); wait > 0 {
			time.Sleep(wait)
		}
		if err := send(time.Since(zero)); err != nil {
			return q, err
		}
	}
	if err := <-ended; err != nil {
		return q, err
	}
	if len(took) != n {
		return q, fmt.Errorf("%d of %d messages came", len(took), n)
	}
	took = took[n/latencyWarm:]
	slices.Sort(took)
	for i, at := range quantiles {
		q[i] = 1e3 * took[int(at.part*float64(len(took)))].Seconds()
	}
	return q, nil
}
