package main

import (
	"context"
	"log/slog"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/control"
)

// rabbitServer implements server for RabbitMQ.
type rabbitServer struct{ *rabbit.Broker }

func openRabbit(url string, with target, logger *slog.Logger) (server, error) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}, ManagementURL: with.managementURL, Logger: logger})
	if err != nil {
		return nil, err
	}
	return &rabbitServer{broker}, nil
}

func (r *rabbitServer) dead(_ context.Context, dlq, _ string) (deadletter.Queue, error) {
	return r.DeadLetters(dlq), nil
}

func (r *rabbitServer) recordsOrigin(string) bool { return true }

func (r *rabbitServer) messages(_ context.Context, queue string) (deadletter.Queue, error) {
	return r.DeadLetters(queue), nil
}

// depth implements [server]. The request is the same for classic and quorum queues. Delayed
// messages are counted if the queue has delay levels.
func (r *rabbitServer) depth(ctx context.Context, queue, dead string) (settle.Depth, error) {
	return r.source(settle.Place{Queue: queue}).Depth(ctx, dead)
}

func (r *rabbitServer) publisher(_ context.Context, queue string) (settle.Publisher, error) {
	return &rabbitPublisher{server: r, to: &rabbit.Publisher{Broker: r.Broker, RoutingKey: queue}}, nil
}

// rabbitPublisher delays messages in the queue's delay levels if it has any, and otherwise in its wait
// queue. It is not safe for concurrent use.
type rabbitPublisher struct {
	server *rabbitServer
	to     *rabbit.Publisher // has no Delay before the first delayed message
}

func (p *rabbitPublisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	if p.to.Delay == nil && slices.ContainsFunc(msgs, func(m settle.Message) bool { return m.Delay > 0 }) {
		queue := p.to.RoutingKey
		p.to = &rabbit.Publisher{Broker: p.server.Broker, RoutingKey: queue, Delay: rabbit.WaitQueue{}}
		// After an error, Publish reports the unavailable server or the missing queue.
		if depth, err := p.server.depth(ctx, queue, ""); err == nil && depth.Delayed != nil {
			p.to.Delay = rabbit.DelayLevels{}
		}
	}
	return p.to.Publish(ctx, msgs...)
}

func (r *rabbitServer) close() { _ = r.Close(context.Background()) }

func (r *rabbitServer) placeOf(name string) (settle.Place, bool) {
	return r.source(settle.Place{Queue: name}).Place(), name != ""
}

func (r *rabbitServer) source(p settle.Place) settle.DepthSource {
	return &rabbit.QuorumQueue{Broker: r.Broker, Queue: p.Queue, ControlName: p.Control, Delay: rabbit.DelayLevels{}}
}

// furtherQueues implements [brokerServer]. AMQP cannot list queues.
func (r *rabbitServer) furtherQueues(context.Context, []control.Source) ([]settle.Place, error) {
	return nil, nil
}

// unsafePolicies checks the policies of the queues. It stops at the first error, because an
// unavailable management API would fail for each of them.
func unsafePolicies(ctx context.Context, queues []brokerQueue) (all []control.Attention, err error) {
	for _, q := range queues {
		if q.details.Risks == nil {
			continue
		}
		risks, err := q.details.Risks(ctx)
		if err != nil {
			return all, err
		}
		for _, risk := range risks {
			all = append(all, control.Attention{Kind: symptom.Policy, Queue: control.NameOf(q.Source), Name: risk.Name, Text: "The " + risk.Text + "."})
		}
	}
	return all, nil
}
