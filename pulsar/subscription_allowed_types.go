package pulsar

import "github.com/settlemq/settle/pulsar/internal/wire"

// A namespace or topic can restrict subscription types (subscriptionTypesEnabled). Subscriptions
// that this package makes for its own purposes use the first of these types that is allowed.
var (
	// probeTypes are for non-durable subscriptions that inspect a topic or one message.
	probeTypes = []Type{Exclusive, Shared, Failover, KeyShared}
	// deadLetterTypes are for the subscription that retains dead letters. Shared comes first because
	// it admits other consumers.
	deadLetterTypes = []Type{Shared, Exclusive, Failover, KeyShared}
)

// withAllowedType calls subscribe with each type in turn until the broker does not reject the type.
// It returns the last type tried and its result.
func withAllowedType(types []Type, subscribe func(Type) error) (t Type, err error) {
	for _, t = range types {
		if err = subscribe(t); !hasServerError(err, wire.NotAllowed, msgTypeNotAllowed) {
			break
		}
	}
	return t, err
}
