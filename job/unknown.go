package job

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// ErrUnknownType is the cause of a dead letter whose type had no handler for [Router].UnknownGrace.
var ErrUnknownType = errors.New("job: no handler for this type")

const (
	defaultGrace  = time.Hour
	longestSnooze = 10 * time.Second
	// maxUnknown bounds the types that are tracked separately. All further ones share a record.
	maxUnknown = 100
)

// unknownTypes tracks the types that a router has no handler for.
type unknownTypes struct {
	mu     sync.Mutex // guards the fields below
	byName map[string]*sighting
	others sighting
}

// sighting is a period in which a type kept arriving.
type sighting struct{ first, last time.Time }

// outcome snoozes d, or dead-letters it if the grace period is over. That requires both an old job
// and a long wait for a handler: a delayed job is old when it is first delivered. The wait is known
// from this process's sightings, and from the snooze count where the backend stores it. The count
// includes the snoozes of handlers, so it never ends the grace alone.
func (u *unknownTypes) outcome(d *settle.Delivery, grace time.Duration) settle.Outcome {
	grace = max(cmp.Or(grace, defaultGrace), 0)
	snooze := settle.Snooze(min(grace/10, longestSnooze))
	seen, first := u.see(d.Type, grace)
	if first && grace > 0 {
		d.Logger().Warn("unknown job type: snoozing its jobs", "grace", grace,
			"hint", "expected during a rolling deploy; otherwise register a handler for the type")
	}
	old := d.Published.IsZero() || time.Since(d.Published) >= grace
	waited := seen >= grace || seen >= grace/10 && int64(d.Snoozes) >= int64(grace/snooze.Delay())
	switch {
	case grace > 0 && !(old && waited):
		return snooze
	case d.Type == "":
		return settle.DeadLetter(fmt.Errorf("%w: the message has no type; set Message.Type or Router.Untyped, then redrive it", ErrUnknownType))
	}
	return settle.DeadLetter(fmt.Errorf("%w: %q was unknown for %v; register a handler or add it to FormerNames, then redrive the job", ErrUnknownType, d.Type, grace))
}

// see records a delivery of a type. It returns how long the type has kept arriving, and whether this
// is its first delivery. After a long gap, the type is new again.
func (u *unknownTypes) see(name string, grace time.Duration) (seen time.Duration, first bool) {
	now := time.Now()
	u.mu.Lock()
	defer u.mu.Unlock()
	s := u.byName[name]
	switch {
	case s != nil:
	case len(u.byName) >= maxUnknown:
		s = &u.others
	default:
		if u.byName == nil {
			u.byName = make(map[string]*sighting)
		}
		s = new(sighting)
		u.byName[name] = s
	}
	if first = now.Sub(s.last) > max(grace, time.Minute); first {
		s.first = now
	}
	s.last = now
	return now.Sub(s.first), first
}
