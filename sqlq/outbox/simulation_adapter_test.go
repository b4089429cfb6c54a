package outbox_test

import "github.com/settlemq/settle"

// asBrokerPublisher passes p off as the Publisher of a broker. scripts/compare-relay.sh replaces this file for a
// release that recognizes one differently.
func asBrokerPublisher(p settle.Publisher) settle.Publisher { return brokerPublisher(p) }
