package rabbit

import (
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// delivery is one delivery with what the session knows of it: one allocation a
// message. It is the Native of the settle.Delivery inside it.
type delivery struct {
	settle.Delivery
	native amqp.Delivery
	owner  *consumer
	from   *stream // whose prefetch it takes up
	counts counts

	received time.Duration // since owner.opened

	trouble *trouble  // nil: no copy of it was refused
	late    *outgoing // its copy that was sent and has no answer yet; nil: none

	// What follows belongs to owner.open and is guarded by its lock.
	before, after *delivery // its neighbours among the unsettled
	state         state
	retained      bool // it is unsettled, and the runtime does not have it
	snoozed       bool // it is retained after a snooze, see snooze.go
}

// copied reports whether the copy that was sent in an earlier Settle call is safe by now, or else may still be.
func (d *delivery) copied() (safe, open bool) {
	o := d.late
	if o == nil {
		return false, false
	}
	if !o.answered() {
		return false, true
	}
	d.late = nil
	return o.err == nil, false
}

// state is how far a delivery is.
type state uint8

const (
	unsettled state = iota
	claimed         // a Settle call has it in hand
	acking          // its ack is about to be written
	settled         // the frame that settles it was written
)

// As sets *target if target is an *amqp.Delivery. On a republished message, Exchange and RoutingKey
// are those of the copy; the headers x-settle-exchange and x-settle-routing-key have the original
// values. Ack, Nack and Reject return an error, because the handler's outcome settles the message.
func (d *delivery) As(target any) bool {
	t, ok := target.(*amqp.Delivery)
	if !ok {
		return false
	}
	*t = d.native
	t.Acknowledger = byOutcome{}
	return true
}

// byOutcome stands in the native delivery if the channel was.
type byOutcome struct{}

type byOutcomeError struct{}

func (byOutcomeError) Error() string {
	return "rabbit: Ack, Nack and Reject are disabled; return an outcome from the handler"
}

func (byOutcome) Ack(uint64, bool) error        { return byOutcomeError{} }
func (byOutcome) Nack(uint64, bool, bool) error { return byOutcomeError{} }
func (byOutcome) Reject(uint64, bool) error     { return byOutcomeError{} }
