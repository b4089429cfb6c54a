package rabbit

import "encoding/json"

// This file combines a queue's arguments with its policies, as the server does.

// managedQueue is a queue as the management API reports it.
type managedQueue struct {
	Name           string     `json:"name"`
	Type           string     `json:"type"`
	Arguments      definition `json:"arguments"`
	Policy         string     `json:"policy"`
	OperatorPolicy string     `json:"operator_policy"`
	Effective      definition `json:"effective_policy_definition"` // of both policies; nil if unknown

	// These statistics are some seconds old.
	Messages int64 `json:"messages"`
	Bytes    int64 `json:"message_bytes"`
}

// definition holds the settings of a policy, or the arguments of a queue.
type definition map[string]any

// UnmarshalJSON also accepts an empty list, which some versions send for an empty object.
func (d *definition) UnmarshalJSON(data []byte) error {
	if string(data) == "[]" {
		data = []byte("{}")
	}
	return json.Unmarshal(data, (*map[string]any)(d))
}

// limit returns a numeric setting. A negative value means no limit.
func (d definition) limit(key string) (int64, bool) {
	n, ok := d[key].(float64)
	return int64(n), ok && n >= 0
}

// has reports whether an argument or a policy sets key.
func (q *managedQueue) has(key string) bool {
	return q.Arguments["x-"+key] != nil || q.Effective[key] != nil
}

// limitedByPolicy reports whether a policy sets a lower limit than the queue's arguments do.
func (q *managedQueue) limitedByPolicy(key string) bool {
	byPolicy, limited := q.Effective.limit(key)
	byArgument, declared := q.Arguments.limit("x-" + key)
	return limited && (!declared || byPolicy < byArgument)
}

// limit returns the limit that applies.
func (q *managedQueue) limit(key string) (int64, bool) {
	if q.limitedByPolicy(key) {
		return q.Effective.limit(key)
	}
	return q.Arguments.limit("x-" + key)
}

// hasDeliveryLimit reports whether a quorum queue can drop a requeued message.
func (q *managedQueue) hasDeliveryLimit(server version) bool {
	_, limited := q.limit("delivery-limit")
	return limited || server.atLeast(4, 0) && !q.has("delivery-limit")
}

// deliveryLimit returns how many counted returns a message survives, or noLimit.
func (q *managedQueue) deliveryLimit(server version) int {
	if q.Type != Quorum.String() || !q.hasDeliveryLimit(server) {
		return noLimit
	}
	if limit, set := q.limit("delivery-limit"); set {
		return int(min(limit, maxCount))
	}
	return defaultDeliveryLimit
}

// deadLetterRoute returns the queue's dead-letter route, or nil. An argument has precedence over a policy.
func (q *managedQueue) deadLetterRoute() *DeadLetterRoute {
	if !q.has("dead-letter-exchange") {
		return nil
	}
	value := func(key string) string {
		if argument := q.Arguments["x-"+key]; argument != nil {
			return text(argument)
		}
		return text(q.Effective[key])
	}
	return &DeadLetterRoute{Exchange: value("dead-letter-exchange"), Key: value("dead-letter-routing-key")}
}

// overflowByPolicy reports whether a policy selects the overflow behaviour. On a classic queue the
// argument has precedence.
func (q *managedQueue) overflowByPolicy() bool {
	return q.Effective["overflow"] != nil && (q.Type == Quorum.String() || q.Arguments["x-overflow"] == nil)
}

// dropsHead reports whether the queue would drop its oldest message at a length limit.
func (q *managedQueue) dropsHead() bool {
	overflow := q.Arguments["x-overflow"]
	if q.overflowByPolicy() {
		overflow = q.Effective["overflow"]
	}
	return dropsHead(q.Type, text(overflow))
}

// getsFrom reports whether the queue's effective value of key, a number or a string, is that of p.
func (q *managedQueue) getsFrom(p *serverPolicy, key string) bool {
	name := q.Policy
	if p.operator {
		name = q.OperatorPolicy
	}
	switch value := p.Definition[key]; value.(type) {
	case float64, string:
		return p.Name == name && value == q.Effective[key]
	}
	return false
}
