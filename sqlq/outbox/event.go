package outbox

import "fmt"

// EventKind is the kind of an [Event].
type EventKind uint8

// The kinds of event.
const (
	EventSent         EventKind = iota + 1 // the broker confirmed send number Sends of a record
	EventParked                            // a record failed with Err while others succeeded; it is retried
	EventDeadLettered                      // a record was dead-lettered because of Err
	EventHeld                              // up to Records records wait because nothing can be read or sent
	EventMarked                            // a record was marked; if Err is set, only in the relay table
	EventMarkFailed                        // marking failed with Err; the handler's outcome is unchanged
	EventSkipped                           // a copy of a marked record was acked without its handler
	EventPurged                            // Records finished records were deleted
	EventExpired                           // a record expired and is no longer sent
)

var eventWords = [...]string{
	EventSent: "sent", EventParked: "parked", EventDeadLettered: "set aside", EventHeld: "held", EventMarked: "marked",
	EventMarkFailed: "mark failed", EventSkipped: "skipped", EventPurged: "purged", EventExpired: "expired",
}

func (k EventKind) String() string {
	if int(k) < len(eventWords) && eventWords[k] != "" {
		return eventWords[k]
	}
	return fmt.Sprintf("event %d", uint8(k))
}

// Event reports a change to one or more records to Options.Observe.
type Event struct {
	Kind    EventKind
	Box     string // the outbox's Name
	Record  string // the record's id, if the event is about one
	Sends   int    // the number of sends, if known
	Records int    // the number of records, if the event is about several
	Err     error
}

func (b *Box) emit(e Event) {
	if b.o.Observe != nil {
		defer b.watcher.Caught("")
		e.Box = b.name
		b.o.Observe(e)
	}
}
