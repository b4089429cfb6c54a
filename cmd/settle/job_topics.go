package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/pulsar"
)

// This file finds the topics that package app and Broker.Jobs name after a Kafka or Pulsar subscription,
// such as orders.billing.dead and orders.billing.retry.

// jobTopics holds the topics that are named after a subscription. Those that it does not use are empty.
type jobTopics struct {
	dead, retry, redrive string
	ambiguity            error // set if the topics exist, but QUEUE.dead takes precedence
	interrupted          bool  // a probe has failed, so the other fields may be incomplete
}

// findJobTopics returns the job topics of p, if its dead-letter topic is one of them. dead is that topic
// if it is known. Otherwise the topics that exist decide, and QUEUE.dead takes precedence.
func findJobTopics(ctx context.Context, b brokerServer, p settle.Place, dead string) (found jobTopics) {
	own := ownDeadLetter(b, p)
	if own == "" || dead != "" && dead != own {
		return jobTopics{}
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// probe reports neither result during an outage, which the command's own request then reports.
	probe := func(topic string) (readable, absent bool) {
		_, details, err := backend.ReadDepth(ctx, b.source(settle.Place{Queue: topic, Subscription: p.Subscription}), "")
		readable = err == nil && !details.Missing
		absent = details.Missing || isRejection(err)
		found.interrupted = found.interrupted || !readable && !absent
		return readable, absent
	}
	ifReadable := func(topic string) string {
		if readable, _ := probe(topic); !readable {
			return ""
		}
		return topic
	}
	if dead == "" && ifReadable(own) == "" {
		return found
	}
	if dead == "" && !isPattern(p) {
		shared := topicsOf(p)[0] + deadSuffix
		if _, absent := probe(shared); !absent {
			found.ambiguity = fmt.Errorf("the dead-letter topic is assumed to be %q, but %q also exists; to use it, name it in settle dead, or with -dead in depth and partitions", shared, own)
			return found
		}
	}
	prefix := strings.TrimSuffix(own, "dead")
	found.dead = own
	found.retry = ifReadable(prefix + "retry")
	if p.Broker == kindKafka {
		found.redrive = ifReadable(prefix + "redrive")
	}
	return found
}

// ownDeadLetter returns the DeadLetterName of a subscription, or "" if p is not a subscription.
func ownDeadLetter(b brokerServer, p settle.Place) string {
	if s, ok := b.source(p).(interface{ DeadLetterName() string }); ok && p.Subscription != "" {
		return s.DeadLetterName()
	}
	return ""
}

// source returns the source of p. On Pulsar it includes the retry topic. Kafka's retry and redrive topics
// are separate queues, except in the web UI.
func (j jobTopics) source(b brokerServer, p settle.Place) settle.DepthSource {
	source := b.source(p)
	if s, ok := source.(*pulsar.Subscription); ok {
		s.RetryTopic = j.retry
	}
	return source
}

// consumes reports whether topic is the retry topic or the redrive topic.
func (j jobTopics) consumes(topic string) bool {
	return topic != "" && slices.Contains([]string{j.retry, j.redrive}, topic)
}

func (s *shell) warnAmbiguity(j jobTopics) {
	if j.ambiguity != nil {
		s.note("warning: %v", j.ambiguity)
	}
}
