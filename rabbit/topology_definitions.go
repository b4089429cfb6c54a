package rabbit

import (
	"encoding/json"
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// definitions is the format of rabbitmqctl import_definitions.
type definitions struct {
	Exchanges []exchangeDefinition `json:"exchanges"`
	Queues    []objectDefinition   `json:"queues"`
	Bindings  []bindingDefinition  `json:"bindings"`
}

type objectDefinition struct {
	Vhost      string     `json:"vhost"`
	Name       string     `json:"name"`
	Durable    bool       `json:"durable"`
	AutoDelete bool       `json:"auto_delete"`
	Arguments  amqp.Table `json:"arguments"`
}

type exchangeDefinition struct {
	objectDefinition
	Type     string `json:"type"`
	Internal bool   `json:"internal"`
}

type bindingDefinition struct {
	Vhost           string     `json:"vhost"`
	Source          string     `json:"source"`
	Destination     string     `json:"destination"`
	DestinationType string     `json:"destination_type"`
	RoutingKey      string     `json:"routing_key"`
	Arguments       amqp.Table `json:"arguments"`
}

// Definitions returns the objects that [Broker.Declare] would declare in vhost as a JSON definitions
// file, for "rabbitmqctl import_definitions" or the management UI. serverMajor is the server's major
// version, such as 4, on which the arguments of a quorum queue depend. Definitions needs no server, and
// validates t as Declare does.
func (t Topology) Definitions(vhost string, serverMajor int) ([]byte, error) {
	const source = "rabbit: definitions"
	switch {
	case vhost == "":
		return nil, &settle.ConfigError{Source: source, Setting: "vhost", Reason: "it is empty", Fix: `use "/" for the default virtual host`}
	case serverMajor < 3:
		return nil, &settle.ConfigError{Source: source, Setting: "serverMajor", Reason: fmt.Sprintf("RabbitMQ %d is not supported", serverMajor), Fix: "use 3 or 4"}
	}
	if err := t.check(); err != nil {
		return nil, err
	}
	all := definitions{Exchanges: []exchangeDefinition{}, Queues: []objectDefinition{}, Bindings: []bindingDefinition{}}
	for _, e := range t.Exchanges {
		object := objectDefinition{Vhost: vhost, Name: e.Name, Durable: true, Arguments: e.arguments()}
		all.Exchanges = append(all.Exchanges, exchangeDefinition{objectDefinition: object, Type: e.Kind, Internal: e.Internal})
	}
	for _, q := range t.Queues {
		all.Queues = append(all.Queues, objectDefinition{Vhost: vhost, Name: q.Name, Durable: true, Arguments: q.arguments(version{major: serverMajor})})
	}
	for _, b := range t.Bindings {
		binding := bindingDefinition{
			Vhost: vhost, Source: b.Exchange, Destination: b.Queue, DestinationType: "queue",
			RoutingKey: b.Key, Arguments: argumentTable(b.Arguments),
		}
		if b.Queue == "" {
			binding.Destination = b.ToExchange
			binding.DestinationType = "exchange"
		}
		all.Bindings = append(all.Bindings, binding)
	}
	return json.MarshalIndent(all, "", "  ")
}
