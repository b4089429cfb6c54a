package settletest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// journal records the handler calls, settlements and notices of one queue. It is the Observer of
// every runtime that the case starts on that queue, and lives until the case opens another queue.
type journal struct {
	mu           sync.Mutex // guards all fields below
	calls        []*handlerCall
	byName       map[string][]*handlerCall
	running      int // handlers that are running
	peak         int // highest value of running
	settled      []settle.Settled
	ends         map[string]int            // successful acks, drops and dead-letterings, by name
	submitted    map[*settle.Delivery]bool // deliveries that the runtime passed to Settle
	unconfirmed  map[*settle.Delivery]bool // those whose ack, drop or dead-lettering was reported as lost
	notices      []settle.Notice
	arrived      []string // names, in the order Receive returned them
	inFlight     int      // deliveries received and not finally settled
	unhandled    int      // deliveries received whose handler has not returned
	maxUnhandled int
}

// handlerCall records one call of a handler for one delivery.
type handlerCall struct {
	name     string
	delivery *settle.Delivery
	began    time.Time
	ended    time.Time // when the handler was about to return; zero while it runs
}

func newJournal() *journal {
	return &journal{
		byName:      make(map[string][]*handlerCall),
		ends:        make(map[string]int),
		submitted:   make(map[*settle.Delivery]bool),
		unconfirmed: make(map[*settle.Delivery]bool),
	}
}

// begin records the start of a handler call. The returned function records its end.
func (j *journal) begin(d *settle.Delivery) (end func()) {
	k := &handlerCall{name: nameOf(d.Body), delivery: d, began: time.Now()}
	j.mu.Lock()
	j.calls = append(j.calls, k)
	j.byName[k.name] = append(j.byName[k.name], k)
	j.running++
	j.peak = max(j.peak, j.running)
	j.mu.Unlock()
	return func() {
		now := time.Now()
		j.mu.Lock()
		k.ended = now
		j.running--
		j.unhandled--
		j.mu.Unlock()
	}
}

// Received implements settle.Observer.
func (j *journal) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Settled implements settle.Observer.
func (j *journal) Settled(_ context.Context, s settle.Settled) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.settled = append(j.settled, s)
	switch s.Verdict.Action {
	case settle.ActionAck, settle.ActionDrop, settle.ActionDeadLetter:
		if s.Err == nil {
			j.ends[nameOf(s.Delivery.Body)]++
		} else if isLost(s.Err) && j.submitted[s.Delivery] {
			j.unconfirmed[s.Delivery] = true
		}
	}
}

// Noticed implements settle.Observer.
func (j *journal) Noticed(n settle.Notice) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.notices = append(j.notices, n)
}

// received records the result of one Receive.
func (j *journal) received(got []*settle.Delivery) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, d := range got {
		j.arrived = append(j.arrived, nameOf(d.Body))
	}
	j.inFlight += len(got)
	j.unhandled += len(got)
	j.maxUnhandled = max(j.maxUnhandled, j.unhandled)
}

// submit records the start of a Settle call.
func (j *journal) submit(batch []settle.Settlement) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, s := range batch {
		j.submitted[s.Delivery] = true
	}
}

// removeInFlight records that the runtime no longer holds n deliveries.
func (j *journal) removeInFlight(n int) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.inFlight -= n
}

// read calls f with the journal locked and returns its result.
func read[T any](j *journal, f func(*journal) T) T {
	j.mu.Lock()
	defer j.mu.Unlock()
	return f(j)
}

// callCount returns the total number of handler calls.
func (j *journal) callCount() int { return read(j, func(j *journal) int { return len(j.calls) }) }

// handled returns the number of handler calls for the named message.
func (j *journal) handled(name string) int {
	return read(j, func(j *journal) int { return len(j.byName[name]) })
}

// ended returns how often the named message was acked, dropped or dead-lettered.
func (j *journal) ended(name string) int {
	return read(j, func(j *journal) int { return j.ends[name] })
}

// hasEnded reports whether the named message was acked, dropped or dead-lettered.
func (j *journal) hasEnded(name string) bool { return j.ended(name) > 0 }

// mayHaveEnded reports whether the named message has ended, or the source reported the final verdict
// of its latest delivery as lost. The broker may have applied that verdict, and then never redelivers
// the message. Cases that sever a session wait for this instead of ended.
func (j *journal) mayHaveEnded(name string) bool {
	return read(j, func(j *journal) bool {
		calls := j.byName[name]
		return j.ends[name] > 0 || len(calls) > 0 && j.unconfirmed[calls[len(calls)-1].delivery]
	})
}

// retried reports whether a retry of the named message was settled successfully.
func (j *journal) retried(name string) bool {
	return read(j, func(j *journal) bool {
		return slices.ContainsFunc(j.settled, func(s settle.Settled) bool {
			return s.Err == nil && s.Verdict.Action == settle.ActionRetry && nameOf(s.Delivery.Body) == name
		})
	})
}

// allEnded reports whether every named message was acked, dropped or dead-lettered.
func (j *journal) allEnded(names []string) bool {
	return read(j, func(j *journal) bool {
		for _, name := range names {
			if j.ends[name] == 0 {
				return false
			}
		}
		return true
	})
}

// runningHandlers returns the number of handlers that are running.
func (j *journal) runningHandlers() int { return read(j, func(j *journal) int { return j.running }) }

// unsettled returns the number of deliveries that the runtimes hold.
func (j *journal) unsettled() int { return read(j, func(j *journal) int { return j.inFlight }) }

// callsOf returns the handler calls for the named message, in order.
func (j *journal) callsOf(name string) []handlerCall {
	return read(j, func(j *journal) []handlerCall {
		calls := make([]handlerCall, len(j.byName[name]))
		for i, k := range j.byName[name] {
			calls[i] = *k
		}
		return calls
	})
}

// attempts returns the attempt number of each handler call for the named message.
func (j *journal) attempts(name string) []int {
	var all []int
	for _, k := range j.callsOf(name) {
		all = append(all, k.delivery.Attempt)
	}
	return all
}

// settlementsOf returns the settlements of the named message in the order of its handler calls.
// Deliveries that reached no handler come last.
func (j *journal) settlementsOf(name string) []settle.Settled {
	return read(j, func(j *journal) []settle.Settled {
		var all []settle.Settled
		for _, s := range j.settled {
			if nameOf(s.Delivery.Body) == name {
				all = append(all, s)
			}
		}
		turn := func(s settle.Settled) int {
			i := slices.IndexFunc(j.byName[name], func(k *handlerCall) bool { return k.delivery == s.Delivery })
			if i < 0 {
				return len(j.byName[name])
			}
			return i
		}
		slices.SortStableFunc(all, func(a, b settle.Settled) int { return turn(a) - turn(b) })
		return all
	})
}

// noticesOf returns the notices of the given kind.
func (j *journal) noticesOf(kind settle.NoticeKind) []settle.Notice {
	return read(j, func(j *journal) []settle.Notice {
		var all []settle.Notice
		for _, n := range j.notices {
			if n.Kind == kind {
				all = append(all, n)
			}
		}
		return all
	})
}

// historyOf formats the calls and settlements of the named message for a failure report.
func (j *journal) historyOf(name string) string {
	var b strings.Builder
	for _, k := range j.callsOf(name) {
		fmt.Fprintf(&b, "\n\t\thandled as attempt %d, from %s to %s", k.delivery.Attempt, k.began.Format(timeFormat), k.ended.Format(timeFormat))
	}
	for _, s := range j.settlementsOf(name) {
		fmt.Fprintf(&b, "\n\t\tsettled attempt %d: %v, error: %v", s.Delivery.Attempt, s.Verdict, s.Err)
	}
	return b.String()
}

const (
	timeFormat = "15:04:05.000000"
	maxShown   = 40
)

// String formats the most recent events for a failure report.
func (j *journal) String() string {
	return read(j, func(j *journal) string {
		var b strings.Builder
		fmt.Fprintf(&b, "So far %d calls of handlers, %d of them running, and %d settlements", len(j.calls), j.running, len(j.settled))
		for _, k := range j.calls[max(0, len(j.calls)-maxShown):] {
			fmt.Fprintf(&b, "\n\t\thandled %q attempt %d", k.name, k.delivery.Attempt)
			if k.ended.IsZero() {
				b.WriteString(" (running)")
			}
		}
		for _, s := range j.settled[max(0, len(j.settled)-maxShown):] {
			fmt.Fprintf(&b, "\n\t\tsettled %q attempt %d: %v", nameOf(s.Delivery.Body), s.Delivery.Attempt, s.Verdict.Action)
			if s.Err != nil {
				fmt.Fprintf(&b, ", error: %v", s.Err)
			}
		}
		for _, n := range j.notices[max(0, len(j.notices)-maxShown):] {
			fmt.Fprintf(&b, "\n\t\tnotice: %v", n.Kind)
			if n.Err != nil {
				fmt.Fprintf(&b, ": %v", n.Err)
			}
		}
		return b.String()
	})
}
