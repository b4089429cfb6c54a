package dispatch

import "time"

// A Kind classifies the publisher's result for one record.
type Kind uint8

// The kinds of result. Only the methods of Kind depend on their order.
const (
	Accepted      Kind = iota // the broker confirmed the record
	Invalid                   // it can never be sent, for example because it cannot be encoded
	Panicked                  // user code panicked, and the broker may have the record
	UnknownQueue              // the publisher does not serve its queue, but that of another relay may
	Rejected                  // the broker rejected it, and may reject all
	Missing                   // the broker lacks its destination or a permission
	Misconfigured             // like Missing, but the cause may be a setting that every record needs
	Busy                      // the broker cannot accept it now, for example because the queue is full
	Unconfirmed               // its confirm was lost because another record was rejected
	Timeout                   // the call timed out, or reached a temporary limit
	Unavailable               // the broker blocks publishes, or the session was lost
	Unreachable               // the connection to the broker failed
)

// Unanswered reports whether the broker gave no answer, so that it may still have the record.
func (k Kind) Unanswered() bool { return k >= Unconfirmed }

// concernsDestination reports whether the failure may affect every record of the destination.
func (k Kind) concernsDestination() bool { return k >= Missing }

// concernsConnection reports whether the broker gave no answer although no other record was the cause.
func (k Kind) concernsConnection() bool { return k >= Timeout }

// lacksDestination reports whether the records of the key for other destinations may overtake the record.
// A misspelled destination would otherwise block them for hours.
func (k Kind) lacksDestination() bool {
	return k == UnknownQueue || k == Missing || k == Misconfigured
}

// A Result is the publisher's result for one record.
type Result struct {
	Kind Kind
	Err  error
}

// An Action is what becomes of a record.
type Action uint8

// The actions. A parked or deferred record keeps its position, and holds back its key.
const (
	Release    Action = iota // it was not tried, and can be claimed again
	Sent                     // the broker confirmed it
	DeadLetter               // it is not sent again
	Park                     // the try counts, and it waits one lease per try and then Delay
	Defer                    // the try does not count, and it waits for Delay
)

// A Verdict is the decision about a record. Its Result is the reason, and is zero for a record that was
// deferred because its destination has no capacity.
type Verdict struct {
	Action Action
	Delay  time.Duration
	Result
	Outage bool // it was deferred, and the broker has confirmed nothing since its call began
	Lone   bool // no other record has been rejected since the last confirm

	// Behind is why the destination has no capacity, if its earlier records have failed.
	Behind error
}

// A Record is a claimed record. The dispatcher owns it from Add until Leave or TakeFinished returns it.
type Record struct {
	ID, Key, To string
	Size        int64 // of its body
	Value       any   // the caller's data
	Verdict     Verdict
	Once        bool // it must not be published again after its confirm
	Copy        bool // it repeats a confirmed record that its lane still holds, and gets no verdict

	repeated bool         // it was published again after a lost confirm
	charged  *destination // whose load includes it, once its lane has left it
}

// A Batch is the records that one lane has added.
type Batch struct {
	number   int // counts from 1
	added    time.Time
	chains   []*chain  // those that the lane still waits for
	finished []*Record // with a verdict
	resent   bool      // see Dispatcher.resendConfirmed
}

// A chain is the unfinished records of one key in a batch, or one record without a key. Only its first record is
// ever published, which preserves the order.
type chain struct {
	records  []*Record
	suspects []*Record    // rejected records that wait for the result of a later one
	to       *destination // of the first record
	batch    *Batch       // nil once its lane has left it
	running  bool         // the first record is in a call
}

// A Call is a call of the publisher.
type Call struct {
	Records []*Record
	Timeout time.Duration // at most PublishTimeout

	group    group
	chains   []*chain // for each record
	shares   []share
	bytes    int64
	began    time.Time
	confirms int // of the relay, when the call began
}

// A share is the part of a call for one destination.
type share struct {
	to        *destination
	records   int  // 0 once they no longer count toward its window
	inFlight  int  // the destination's records in all calls, when this call began
	witnessed bool // see Dispatcher.hasWitness; when the call began
}

// isMixed reports whether the call has several destinations, any of which may make it late.
func (c *Call) isMixed() bool { return len(c.shares) > 1 }

// shareOf returns the share of a destination, or nil.
func (c *Call) shareOf(to *destination) *share {
	for i := range c.shares {
		if c.shares[i].to == to {
			return &c.shares[i]
		}
	}
	return nil
}
