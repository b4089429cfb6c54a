package rabbit

import "github.com/settlemq/settle"

var (
	_ settle.ServerSource = (*ClassicQueue)(nil)
	_ settle.ServerSource = (*QuorumQueue)(nil)
	_ settle.ServerSource = (*BroadcastQueue)(nil)
)

// Server implements [settle.ServerSource]. It returns the host and port of the first URL.
func (q *ClassicQueue) Server() settle.Server { return q.Broker.server() }

// Server implements [settle.ServerSource]. It returns the host and port of the first URL.
func (q *QuorumQueue) Server() settle.Server { return q.Broker.server() }

// Server implements [settle.ServerSource]. It returns the host and port of the first URL.
func (q *BroadcastQueue) Server() settle.Server { return q.Broker.server() }

func (b *Broker) server() settle.Server {
	if b == nil || len(b.nodes) == 0 {
		return settle.Server{}
	}
	return settle.Server{Address: b.nodes[0].uri.Host, Port: b.nodes[0].uri.Port}
}

// RabbitMQRouting returns the routing key that the message was first published with, and the
// delivery tag. Package settleotel reads it from Delivery.Native.
func (d *delivery) RabbitMQRouting() (routingKey string, deliveryTag uint64) {
	if origin, ok := d.native.Headers[originKeyHeader].(string); ok && d.owner.policy.sentDirectly(&d.native) {
		return origin, d.native.DeliveryTag
	}
	return d.native.RoutingKey, d.native.DeliveryTag
}
