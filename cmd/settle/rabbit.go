package main

import (
	"context"
	"log/slog"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/rabbit"
)

// rabbitServer implements server for RabbitMQ.
type rabbitServer struct{ *rabbit.Broker }

func openRabbit(url string, _ settings, logger *slog.Logger) (server, error) {
	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}, Logger: logger})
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

// depth implements [server]. The request is the same for classic and quorum queues.
func (r *rabbitServer) depth(ctx context.Context, queue, dead string) (settle.Depth, error) {
	return (&rabbit.QuorumQueue{Broker: r.Broker, Queue: queue}).Depth(ctx, dead)
}

func (r *rabbitServer) publisher(_ context.Context, queue string) (settle.Publisher, error) {
	return &rabbit.Publisher{Broker: r.Broker, RoutingKey: queue, Delay: rabbit.WaitQueue{}}, nil
}

func (r *rabbitServer) close() { _ = r.Close(context.Background()) }
