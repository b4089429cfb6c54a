package rabbit

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// Death is one entry of the x-death header, in which the server records that it dead-lettered a
// message from one queue for one reason.
type Death struct {
	Queue string // the queue that dead-lettered it
	// Reason is "rejected", "expired", "maxlen" or "delivery_limit".
	Reason   string
	Count    int       // how often that happened; 1 if unknown
	Exchange string    // the exchange it was published to; empty is the default exchange
	Keys     []string  // its routing keys, including CC
	At       time.Time // the first occurrence, in whole seconds; zero if unknown
	// Expiration is the message's original expiration, which the server removed, or empty.
	Expiration string
}

// Deaths parses the x-death header of a delivery, latest entry first. It returns nil if there is
// none, skips unreadable entries and leaves missing fields zero. Publishers can set this header
// too, so do not trust it for authorization.
//
// Dead letters that settle publishes have no x-death. They carry [settle.HeaderDeadCause] and the
// related headers.
func Deaths(d *settle.Delivery) []Death {
	var deaths []Death
	for _, entry := range list(d.Headers[deathHeader]) {
		e := fields(entry)
		if e == nil {
			continue
		}
		death := Death{
			Queue:      text(e["queue"]),
			Reason:     text(e["reason"]),
			Count:      1,
			Exchange:   text(e["exchange"]),
			Expiration: text(e["original-expiration"]),
		}
		if n, ok := count(e["count"]); ok {
			death.Count = n
		}
		for _, key := range list(e["routing-keys"]) {
			death.Keys = append(death.Keys, text(key))
		}
		switch at := e["time"].(type) {
		case time.Time:
			death.At = at
		case int64:
			death.At = time.Unix(at, 0)
		}
		deaths = append(deaths, death)
	}
	return deaths
}

// list, fields and text convert a header value from any Go type that can represent it. They return
// the zero value for other types.
func list(v any) []any {
	switch v := v.(type) {
	case []any:
		return v
	case []amqp.Table:
		entries := make([]any, len(v))
		for i, e := range v {
			entries[i] = e
		}
		return entries
	case []string:
		entries := make([]any, len(v))
		for i, e := range v {
			entries[i] = e
		}
		return entries
	default:
		return nil
	}
}

func fields(v any) map[string]any {
	switch v := v.(type) {
	case amqp.Table:
		return v
	case settle.Headers:
		return v
	case map[string]any:
		return v
	default:
		return nil
	}
}

func text(v any) string {
	switch v := v.(type) {
	case string:
		return v
	case []byte:
		return string(v)
	default:
		return ""
	}
}
