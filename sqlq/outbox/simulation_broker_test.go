package outbox_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file has the broker of the simulation.

// condition is the state of a destination during a fault.
type condition string

const (
	healthy     condition = "healthy"
	slow        condition = "slow"      // each confirm takes fault.latency
	throttled   condition = "throttled" // it stores one message per fault.latency, even if its call has ended
	silent      condition = "silent"    // it stores its messages when the fault ends, even if their call has ended
	full        condition = "full"
	absent      condition = "missing"
	forbidden   condition = "forbidden"
	unreachable condition = "unreachable"
)

// permanently is the end of a fault that outlasts its simulation.
const permanently = 24 * time.Hour

// A fault affects the destinations named reports, or the whole broker, between two times of a simulation.
type fault struct {
	condition   condition
	whole       bool          // it affects every destination
	someKeys    bool          // it affects the keys of one partition
	partitions  uint32        // the default is 3
	latency     time.Duration // of a confirm or an error
	from, until time.Duration
}

// covers reports whether the fault affects a message while it lasts.
func (f fault) covers(m settle.Message) bool {
	inPartition := crc32.ChecksumIEEE([]byte(m.Key))%cmp.Or(f.partitions, 3) == 0
	return f.condition != healthy && (f.whole || isReport(m)) && (!f.someKeys || inPartition)
}

func (f fault) lastsAt(now time.Duration) bool {
	return f.condition != healthy && now >= f.from && now < f.until
}

func isReport(m settle.Message) bool { return strings.HasPrefix(m.To, "reports") }

// A trace is what happened to one record.
type trace struct {
	settle.Message
	recorded  time.Duration
	previous  *trace          // in its transaction, or nil
	copies    []time.Duration // when the broker stored each
	confirmed time.Duration   // when a relay last got a confirm for it
	sequence  int             // orders the first copies
	excused   int             // copies whose relay stopped or crashed before it could save the confirm
	denied    bool            // its destination was missing or forbidden
	parked    []time.Duration // the times of its counted tries
	dead      bool
	sends     int // at its dead-lettering
}

// The values of Message.Type for the records that are at fault themselves.
const (
	malformed = "malformed"
	oversized = "oversized"
)

// A simulatedBroker stores messages whose ID is the index of their trace.
type simulatedBroker struct {
	fault    fault
	distance time.Duration // the latency of a healthy destination
	start    time.Time

	mu        sync.Mutex // guards the fields below
	traces    []*trace
	stored    int
	busyUntil map[string]time.Duration // by destination
	maxCalls  int                      // the most concurrent calls of one publisher

	healthyCalls, maxHealthyCalls int // the calls that began outside the fault, and the most at a time
}

func (b *simulatedBroker) now() time.Duration { return time.Since(b.start) }

// answer returns the broker's answer to a message and its time. The caller holds mu.
func (b *simulatedBroker) answer(m settle.Message) (at time.Duration, err error) {
	now := b.now()
	f := b.fault
	if m.Type == malformed {
		return now, settle.Permanent(errBroken)
	}
	if m.Type == oversized {
		return now, settle.Permanent(&settle.RefusedError{Reason: "the size limit"})
	}
	if !f.covers(m) || !f.lastsAt(now) {
		return now + b.distance, nil
	}
	at = now + f.latency
	switch f.condition {
	case throttled:
		at = min(max(now, b.busyUntil[m.To])+f.latency, f.until)
		b.busyUntil[m.To] = at
	case silent:
		at = f.until
	case full:
		err = errors.New("nack")
	case absent:
		err = backend.MarkMissing(settle.Permanent(settle.ErrUnroutable))
	case forbidden:
		err = &settle.ConfigError{Source: "broker", Reason: "access refused"}
	case unreachable:
		err = &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	return at, err
}

// A connection is one publisher of a relay.
type connection struct {
	*simulatedBroker
	process *process

	calls, healthy int // the running calls, and those of them that began outside the fault; guarded by mu
}

func (c *connection) Publish(ctx context.Context, msgs ...settle.Message) error {
	if c.process.crashed.Load() {
		return context.Canceled
	}
	traces := make([]*trace, len(msgs))
	answers := make([]time.Duration, len(msgs))
	errs := make([]error, len(msgs))
	var last time.Duration
	c.mu.Lock()
	c.calls++
	c.maxCalls = max(c.maxCalls, c.calls)
	// The calls of a fault end in the instant in which the first healthy ones begin, in any order.
	isHealthy := !c.fault.lastsAt(c.now())
	if isHealthy {
		c.healthyCalls++
		c.healthy++
		c.maxHealthyCalls = max(c.maxHealthyCalls, c.healthy)
	}
	for i, m := range msgs {
		n, _ := strconv.Atoi(m.ID)
		t := c.traces[n]
		traces[i] = t
		answers[i], errs[i] = c.answer(t.Message)
		last = max(last, answers[i])
		if errs[i] == nil {
			c.store(t, answers[i])
		} else if c.fault.condition == absent || c.fault.condition == forbidden {
			t.denied = true
		}
	}
	c.mu.Unlock()
	ctxtime.Sleep(ctx, last-c.now())

	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls--
	if isHealthy {
		c.healthy--
	}
	result := &settle.PublishError{Total: len(msgs)}
	for i, err := range errs {
		if answers[i] > c.now() {
			err = fmt.Errorf("%w: %w", settle.ErrUnconfirmed, ctx.Err())
		}
		if errors.Is(err, context.Canceled) {
			traces[i].excused++
		}
		if err != nil {
			result.Failed = append(result.Failed, settle.FailedMessage{Index: i, Err: err})
		} else {
			traces[i].confirmed = c.now()
		}
	}
	if result.Failed == nil {
		return nil
	}
	return result
}

// store adds a copy of a record. The caller holds mu.
func (b *simulatedBroker) store(t *trace, at time.Duration) {
	b.stored++
	if len(t.copies) == 0 {
		t.sequence = b.stored
	}
	t.copies = append(t.copies, at)
}
