package main

import (
	"context"
	"log/slog"
	"path"
	"regexp"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/pulsar"
)

// pulsarServer is a Pulsar cluster: places and queues are topics, as one subscription has them.
type pulsarServer struct {
	*pulsar.Broker
	subscription string
}

func openPulsar(url, token, subscription string, logger *slog.Logger) (server, error) {
	broker, err := pulsar.New(pulsar.Config{URL: url, Token: token, Logger: logger})
	if err != nil {
		return nil, err
	}
	return &pulsarServer{broker, subscription}, nil
}

// named refuses to go on without the subscription.
func (p *pulsarServer) named(topic string) error {
	if p.subscription == "" {
		return misused("pulsar: topic %q: each subscription has its own backlog; add -subscription NAME", topic)
	}
	return nil
}

func (p *pulsarServer) dead(_ context.Context, place, _ string) (deadletter.Queue, error) {
	return p.DeadLetters(place, p.subscription), p.named(place)
}

func (p *pulsarServer) mixes(string) bool { return true }

func (p *pulsarServer) messages(_ context.Context, topic string) (deadletter.Queue, error) {
	return p.DeadLetters(topic, p.subscription), p.named(topic)
}

// partitionSuffix ends the name of one partition of a topic.
var partitionSuffix = regexp.MustCompile(`-partition-\d+$`)

// queueNames implements [lister] for the namespace of like.
func (p *pulsarServer) queueNames(ctx context.Context, like string) ([]string, error) {
	prefix, _ := path.Split(like)
	topics, err := p.Topics(ctx, strings.TrimSuffix(strings.TrimPrefix(prefix, "persistent://"), "/"))
	for i, topic := range topics {
		topics[i] = prefix + path.Base(topic) + partitionSuffix.FindString(like)
	}
	return topics, err
}

func (p *pulsarServer) depth(ctx context.Context, topic, dead string) (settle.Depth, error) {
	if err := p.named(topic); err != nil {
		return settle.Depth{}, err
	}
	return (&pulsar.Subscription{Broker: p.Broker, Topic: topic, SubscriptionName: p.subscription}).Depth(ctx, dead)
}

func (p *pulsarServer) publisher(_ context.Context, topic string) (settle.Publisher, error) {
	return &pulsar.Publisher{Broker: p.Broker, Topic: topic}, nil
}

func (p *pulsarServer) close() { _ = p.Close(context.Background()) }
