package main

import (
	"context"
	"log/slog"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
)

// brokerKind describes a kind of server that is not a database.
type brokerKind struct {
	kind    string
	schemes []string
	open    func(url string, with target, logger *slog.Logger) (server, error)
	// subscriptions reports that a queue is one subscription's view of a topic. Such a broker takes
	// -subscription and -token, and its kind is its settle.Place.Broker.
	subscriptions bool
}

// brokers lists every broker that the command supports.
var brokers = []brokerKind{
	{kind: kindRabbit, schemes: []string{"amqp", "amqps"}, open: openRabbit},
	{kind: kindPulsar, schemes: []string{"pulsar", "pulsar+ssl"}, open: openPulsar, subscriptions: true},
	{kind: kindKafka, schemes: []string{"kafka", "kafka+ssl"}, open: openKafka, subscriptions: true},
}

// brokerOf returns the broker of a kind. It returns false for a database or an unknown kind.
func brokerOf(kind string) (brokerKind, bool) {
	if i := slices.IndexFunc(brokers, func(b brokerKind) bool { return b.kind == kind }); i >= 0 {
		return brokers[i], true
	}
	return brokerKind{}, false
}

// namesBroker reports whether -url names a broker.
func (s *shell) namesBroker() bool {
	kind, _, _ := parseURL(s.url)
	_, isBroker := brokerOf(kind)
	return isBroker
}

// checkBrokerArguments validates the arguments of a command that takes queues only for a broker.
func (s *shell) checkBrokerArguments() error {
	if s.namesBroker() {
		return nil
	}
	return s.args.none("the command shows all queues of the database in -url")
}

// urlForms lists the forms of -url, for help and errors.
var urlForms = func() (forms string) {
	for _, b := range brokers {
		for _, scheme := range b.schemes {
			forms += scheme + "://, "
		}
	}
	return forms + "postgres://, mysql:// or sqlite:PATH"
}()

// brokerServer is a server that is not a database.
type brokerServer interface {
	server
	// placeOf parses a control name, or a topic that -subscription completes. It always sets Place.Broker.
	placeOf(name string) (p settle.Place, complete bool)
	// source returns a source for reading the depth and the dead letters. It is never opened.
	source(p settle.Place) settle.DepthSource
	// furtherQueues returns the queues that the broker can list in addition to the known ones.
	furtherQueues(ctx context.Context, known []control.Source) ([]settle.Place, error)
}
