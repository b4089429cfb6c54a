package settle

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/typed"
)

// Delivery is one delivery of a message to this process. The source sets the exported fields, and
// they do not change afterwards. A handler may retain a Delivery, but must not modify it or the
// contents of Body and Headers.
type Delivery struct {
	ID      string  // Message.ID or, in a queue table without one, the row id; may be empty
	Key     string  // the ordering or routing key; may be empty
	Body    []byte  // the payload
	Headers Headers // nil when there are none
	// Attempt is the attempt number, starting at 1. It is 0 if the backend cannot count attempts.
	Attempt int
	// Final reports whether this is the last attempt, so that a failure dead-letters the message.
	Final bool
	// Published is when the message was published or inserted, by the backend's clock. It is zero
	// if the backend does not report it.
	Published time.Time
	// Expires is when the message expires, or zero if it does not. See [Message].
	Expires time.Time
	// CorrelationID, Type and ContentType are the values that the publisher set, or empty.
	CorrelationID, Type, ContentType string
	// Native is the source's own record of the delivery. Only sources use it; handlers call
	// [Delivery.As].
	Native any
	// ContentEncoding and ReplyTo are the values that the publisher set, or empty. See [Message].
	ContentEncoding, ReplyTo string
	// Snoozes is how often handlers have snoozed the message; see [Snooze]. It is always 0 if the
	// backend cannot store the count.
	Snoozes int

	work work
}

// As retrieves the client library's form of the delivery, such as an amqp.Delivery or a
// pulsar.Message. If the source has a value of the type that target points to, As stores it and
// returns true. Each backend package lists its types. As panics unless target is a non-nil pointer.
func (d *Delivery) As(target any) bool {
	t := reflect.ValueOf(target)
	if t.Kind() != reflect.Pointer || t.IsNil() {
		panic("settle: As needs a non-nil pointer")
	}
	if n, ok := d.Native.(interface{ As(target any) bool }); ok && n.As(target) {
		return true
	}
	n := reflect.ValueOf(d.Native)
	if n.IsValid() && n.Type().AssignableTo(t.Elem().Type()) {
		t.Elem().Set(n)
		return true
	}
	return false
}

// Context returns the context that an observer created for this delivery, or else the handler's
// context. A batch handler uses it to reach the trace of each delivery. Outside a handler, the
// context is already cancelled.
func (d *Delivery) Context() context.Context {
	switch lead := d.work.lead.Load(); {
	case d.work.ctx != nil:
		return d.work.ctx
	case lead != nil:
		return &lead.work.lazy
	case d.work.lazy.parent != nil:
		return &d.work.lazy
	default:
		return endedContext
	}
}

// Place returns the queue that the delivery came from. It is zero if no Runtime received the
// delivery.
func (d *Delivery) Place() Place {
	if d.work.sess == nil {
		return Place{}
	}
	return d.work.sess.sub.place
}

// Logger returns the runtime's logger with attributes that identify the source and the message:
// its id, attempt and type. It is based on slog.Default() if no Runtime received the delivery.
func (d *Delivery) Logger() *slog.Logger {
	logger := slog.Default()
	if d.work.sess != nil {
		logger = d.work.sess.sub.logger
	}
	return slog.New(logger.Handler().WithAttrs(d.identify(nil)))
}

// Headers are the metadata of a message. String values work on every backend; each backend
// documents the other types that it supports. A nil Headers can be read.
type Headers map[string]any

// Get returns the named header as a string. It formats values that are not strings or bytes, and
// returns "" if the header is absent or nil.
func (h Headers) Get(name string) string {
	switch v := h[name].(type) {
	case nil:
		return ""
	case string:
		return v
	case []byte:
		return string(v)
	default:
		return fmt.Sprint(v)
	}
}

// Clone returns a shallow copy of h.
func (h Headers) Clone() Headers {
	if h == nil {
		return nil
	}
	c := make(Headers, len(h)+1)
	for k, v := range h {
		c[k] = v
	}
	return c
}

// work is the runtime's own part of a delivery: it lives inside it, so that a
// message costs no allocation beside its source's.
type work struct {
	sess       *session
	received   time.Duration                // since the session's epoch
	lazy       lazyContext                  // the handler's context
	lead       atomic.Pointer[Delivery]     // the first of its batch, whose context is the handler's; nil: itself
	ctx        context.Context              // what the observer made of it; nil: nothing. lazy.mu guards it until the handler has ended
	next       *Delivery                    // the next of its group, while the group goes together
	awaited    *sync.WaitGroup              // of the worker that keeps a permit until the settlement; usually nil
	policy     atomic.Pointer[typed.Policy] // of a typed job; else nil
	lane       *lane                        // nil: none
	verdict    Verdict
	took       time.Duration // the handler's; zero unless somebody observes
	tries      int           // settlements that failed
	group      int32         // how long its group was when it came to wait
	kept       kept          // why it waits unsettled
	decided    bool          // its verdict was set on receipt: no handler sees it
	broken     bool          // the user's Lane panicked, which is the verdict's cause: no handler sees it either
	unfinished bool          // the drain ended before its handler or its settlement did
}

// observed returns the context that the observer made of the delivery, also while its handler begins; one without values if there is none.
func (d *Delivery) observed() context.Context {
	d.work.lazy.mu.Lock()
	defer d.work.lazy.mu.Unlock()
	if d.work.ctx == nil {
		return context.Background()
	}
	return d.work.ctx
}

// length is how many deliveries a whole group has, by its first; 1 for one alone.
func (d *Delivery) length() (n int32) {
	for ; d != nil; d = d.work.next {
		n++
	}
	return n
}

// hangs reports whether the handler that has d goes on although its Timeout is over.
func (d *Delivery) hangs() bool {
	lazy := &d.work.lazy
	if lead := d.work.lead.Load(); lead != nil {
		lazy = &lead.work.lazy
	}
	return lazy.overdue(d.work.sess.epoch) && !lazy.hasEnded()
}

// endContext ends the context of the handler that has d, or will have it.
func (d *Delivery) endContext(cause error) {
	d.work.lazy.end(cause)
	if lead := d.work.lead.Load(); lead != nil {
		lead.work.lazy.end(cause)
	}
}
