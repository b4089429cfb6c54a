package rabbit

import (
	"slices"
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

// warnOfDropLoop logs the source's first drop of a message that the queue's dead-letter exchange has
// already returned once. It is only a warning, because programs may use that loop as their retry.
func (c *consumer) warnOfDropLoop(batch []settle.Settlement) {
	reported := &c.settings.state.dropReturned
	for i := range batch {
		if batch[i].Verdict.Action != settle.ActionDrop || reported.Load() {
			continue
		}
		d := batch[i].Delivery
		deaths := Deaths(d)
		if returnedAfterReject(deaths, c.policy.queue) && !reported.Swap(true) {
			c.logger.Warn("rabbit: dropped messages return through the dead-letter exchange", "via", deaths[0].Queue, "id", d.ID,
				"hint", "MaxAttempts does not bound this loop; return Ack to discard a message, or DeadLetter to keep it")
		}
	}
}

// returnedAfterReject reports whether a message was rejected in queue, and last expired in some queue.
func returnedAfterReject(deaths []Death, queue string) bool {
	rejected := func(d Death) bool { return d.Queue == queue && d.Reason == "rejected" }
	return slices.ContainsFunc(deaths, rejected) && deaths[0].Reason == "expired"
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
