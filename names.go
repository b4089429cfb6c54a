package settle

import (
	"log/slog"
	"reflect"
	"slices"
	"strings"
)

// This file derives the name that identifies a queue across processes.

// ControlName returns the name under which package sqlq/control stores the pause and the limits of
// this queue. It is Control if that is set. Otherwise it is Queue, preceded by Schema and a colon,
// or followed by a slash and Subscription. Topics are sorted, and on Pulsar in their shortest
// spelling, as in "orders,shop/eu/refunds/billing".
func (p Place) ControlName() string {
	switch {
	case p.Control != "":
		return p.Control
	case p.Schema != "":
		return schemaEscaper.Replace(p.Schema) + ":" + p.Queue
	case p.Broker == "pulsar", p.Broker == "kafka":
		p.Queue = shortTopics(p.Queue)
	}
	return p.spelledName()
}

var schemaEscaper = strings.NewReplacer("%", "%25", ":", "%3A", "/", "%2F")

// spelledName returns the control name of release 6133a07, which has no schema and keeps the
// spelling of topics.
func (p Place) spelledName() string {
	if p.Subscription != "" {
		return p.Queue + "/" + p.Subscription
	}
	return p.Queue
}

// isSpelling reports whether name is a spelledName of p's Pulsar subscription.
func (p Place) isSpelling(name string) bool {
	topics, ok := strings.CutSuffix(name, "/"+p.Subscription)
	return ok && p.Broker == "pulsar" && shortTopics(topics) == shortTopics(p.Queue)
}

// shortTopics normalizes a comma-separated list of topics, or a Pulsar topic pattern.
func shortTopics(list string) string {
	topics := []string{list}
	if !strings.ContainsAny(list, "{[(") { // in a pattern, a comma separates nothing
		topics = strings.Split(list, ",")
	}
	for i, topic := range topics {
		topics[i] = strings.TrimPrefix(strings.TrimPrefix(topic, "persistent://"), "public/default/")
	}
	slices.Sort(topics)
	return strings.Join(slices.Compact(topics), ",")
}

// warnOfSharedNames logs each default control name that several sources have. Only the program
// knows whether they are one queue, or queues of different servers or tenants.
func warnOfSharedNames(subs []*Subscription, logger *slog.Logger) {
	first := make(map[string]Source)
	warned := make(map[string]bool)
	for _, sub := range subs {
		switch name := sub.place.ControlName(); {
		case first[name] == nil:
			first[name] = sub.source
		case sub.place.Control == "" && !warned[name] && reflect.ValueOf(sub.source).Comparable() && sub.source != first[name]:
			warned[name] = true
			logger.Warn("several sources have the same control name", "source", sub.name, "name", name,
				"hint", "if they are different queues, set ControlName on each; pauses, limits and the web UI cannot tell them apart")
		}
	}
}
