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
	"github.com/settlemq/settle/sqlq/control"
)

// pulsarServer implements server for a Pulsar cluster. A queue is one subscription's view of a topic.
type pulsarServer struct {
	*pulsar.Broker
	subscription string
}

func openPulsar(url string, with target, logger *slog.Logger) (server, error) {
	broker, err := pulsar.New(pulsar.Config{URL: url, Token: with.token, Logger: logger})
	if err != nil {
		return nil, err
	}
	return &pulsarServer{broker, with.subscription}, nil
}

// requireSubscription returns an error if -subscription is not set.
func (p *pulsarServer) requireSubscription(topic string) error {
	if p.subscription == "" {
		return usageErrorf("pulsar: topic %q: each subscription has its own backlog; add -subscription NAME", topic)
	}
	return nil
}

func (p *pulsarServer) dead(_ context.Context, dlq, _ string) (deadletter.Queue, error) {
	return p.DeadLetters(dlq, p.subscription), p.requireSubscription(dlq)
}

func (p *pulsarServer) recordsOrigin(string) bool { return true }

func (p *pulsarServer) messages(_ context.Context, topic string) (deadletter.Queue, error) {
	return p.DeadLetters(topic, p.subscription), p.requireSubscription(topic)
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
	if err := p.requireSubscription(topic); err != nil {
		return settle.Depth{}, err
	}
	return (&pulsar.Subscription{Broker: p.Broker, Topic: topic, SubscriptionName: p.subscription}).Depth(ctx, dead)
}

func (p *pulsarServer) publisher(_ context.Context, topic string) (settle.Publisher, error) {
	return &pulsar.Publisher{Broker: p.Broker, Topic: topic}, nil
}

func (p *pulsarServer) close() { _ = p.Close(context.Background()) }

// placeOf implements [brokerServer]. A topic has an even number of slashes.
func (p *pulsarServer) placeOf(name string) (settle.Place, bool) {
	place := settle.Place{Broker: kindPulsar, Queue: name, Subscription: p.subscription}
	if strings.Count(name, "/")%2 == 1 {
		place.Queue, place.Subscription, _ = strings.CutLast(name, "/")
	}
	return place, place.Subscription != ""
}

func (p *pulsarServer) source(place settle.Place) settle.DepthSource {
	s := &pulsar.Subscription{Broker: p.Broker, SubscriptionName: place.Subscription, ControlName: place.Control}
	if isPattern(place) {
		s.TopicPattern = place.Queue
	} else {
		s.Topics = topicsOf(place)
	}
	return s
}

// fullTopic returns a topic's name with its scheme, tenant and namespace.
func fullTopic(topic string) string {
	if !strings.Contains(topic, "/") {
		topic = "public/default/" + topic
	}
	return "persistent://" + strings.TrimPrefix(topic, "persistent://")
}

// isPattern reports whether a place has a Pulsar topic pattern.
func isPattern(p settle.Place) bool {
	return p.Broker == kindPulsar && strings.ContainsAny(p.Queue, `*+?|\{[(`)
}

// furtherQueues implements [brokerServer]. If no queue is known, it returns -subscription on each topic
// of the default namespace, except dead-letter topics. The protocol cannot list subscriptions.
func (p *pulsarServer) furtherQueues(ctx context.Context, known []control.Source) (further []settle.Place, err error) {
	if len(known) > 0 || p.subscription == "" {
		return nil, nil
	}
	topics, err := p.queueNames(ctx, "")
	dead := make(map[string]bool)
	for _, queue := range append([]string{"public/default/.*"}, topics...) { // all patterns share one name
		place := settle.Place{Broker: kindPulsar, Queue: queue, Subscription: p.subscription}
		dead[path.Base(ownDeadLetter(p, place))] = true
	}
	for _, topic := range topics {
		if !strings.HasSuffix(topic, deadSuffix) && !dead[topic] {
			further = append(further, settle.Place{Broker: kindPulsar, Queue: topic, Subscription: p.subscription})
		}
	}
	return further, err
}
