package history

import (
	"math"
	"slices"
	"strings"

	"github.com/settlemq/settle"
)

// never is the position of an event that has not happened.
const never = math.MaxInt

// History is a sequence of events with indexes for the rules. A position is an index into Events.
// It is not safe for concurrent use.
type History struct {
	Model
	Events []Event

	messages  []*message // in publishing order
	byID      map[int]*message
	runs      []*run // in order of their start
	unsettled map[deliveryKey]*run
	processes map[int]*process
	faults    []fault
	slowness  []period // no fault, because it excuses nothing
	changes   []change
	rounds    []int // the position at which each round was complete
}

// message is everything that happened to one message.
type message struct {
	Message
	id        int
	published int   // never for a message that nobody published
	result    Kind  // Accepted, Duplicate, Aborted, or empty if unknown
	answered  int   // the position of the result
	events    []int // all positions with this id
	runs      []*run
}

// run is one message in one handler call. Its fields are positions, or never.
type run struct {
	*message
	process                        *process
	start, read, returned, settled int
}

type deliveryKey struct {
	process  int
	delivery int64
}

// process is one worker process, from its start to its end.
type process struct {
	up       int  // the position of its Up
	died     int  // the position of its Kill or Crash, or never
	running  int  // handlers that have not returned
	ticking  bool // rounds wait for it
	finished bool // it has ticked in the current round
}

// fault is the time in which a process died or connections failed.
type fault struct {
	kind     Kind
	from, to int
	process  int
	busy     bool // every worker of the process had a message
}

// period is the time between two positions.
type period struct{ from, to int }

// change is one call that sets the limit and the pause.
type change struct {
	Limit
	called, returned int
}

// New returns the history that consists of the given events.
func New(m Model, events ...Event) *History {
	h := &History{Model: m, byID: map[int]*message{}, unsettled: map[deliveryKey]*run{}, processes: map[int]*process{}}
	for _, e := range events {
		h.Append(e)
	}
	return h
}

// Append adds the next event.
func (h *History) Append(e Event) {
	at := len(h.Events)
	h.Events = append(h.Events, e)
	p := h.processes[e.Process]
	if p == nil {
		p = &process{died: never}
		h.processes[e.Process] = p
	}
	switch e.Kind {
	case Up:
		p.up = at
		p.ticking = true
	case Stop:
		p.ticking = false
	case Kill, Crash:
		p.ticking = false
		p.died = min(p.died, at)
		h.faults = append(h.faults, fault{kind: e.Kind, from: at, to: never, process: e.Process, busy: p.running >= h.Capacity})
	case Cut:
		h.faults = append(h.faults, fault{kind: Cut, from: at, to: never, process: e.Process})
	case Lost:
		h.faults = append(h.faults, fault{kind: Lost, from: h.beginningOfLoss(at), to: at, process: e.Process})
	case Down, Heal:
		for i := range h.faults {
			if f := &h.faults[i]; f.to == never && f.process == e.Process {
				f.to = at
			}
		}
	case Slow:
		h.slowness = append(h.slowness, period{from: at, to: never})
	case Fast:
		h.slowness[len(h.slowness)-1].to = at
	case Change:
		h.changes = append(h.changes, change{Limit: *e.Limit, called: at, returned: never})
	case Changed:
		h.changes[len(h.changes)-1].returned = at
	case Tick:
		h.tick(p, at)
	case Vanish, Freed, SchedulePaused, ScheduleResuming:
	case FlowEnqueued, FlowSucceeded, FlowResume, FlowStopped, FlowFailures, FlowSignal, FlowReceived, FlowSaw, FlowWrite:
	case FlowDead, FlowErased, OrderPlaced, OrderAttempt, OrderShipped, OrderRefunded:
	case Early, Handover, Info, Remove, Close, Finished, Migrate, Migrated, RunAtStart, SecondAccepted, SecondRan, Misrouted, ScheduledRan:
	default:
		h.appendToMessage(e, p, at)
	}
}

func (h *History) appendToMessage(e Event, p *process, at int) {
	m := h.byID[e.ID]
	if m == nil {
		m = &message{id: e.ID, published: never, answered: never}
		h.byID[e.ID] = m
		h.messages = append(h.messages, m)
	}
	m.events = append(m.events, at)
	key := deliveryKey{e.Process, e.Delivery}
	switch r := h.unsettled[key]; {
	case e.Kind == Publish:
		m.published = at
		if e.Message != nil {
			m.Message = *e.Message
		}
	case e.Kind == Accepted, e.Kind == Duplicate, e.Kind == Aborted:
		m.result = e.Kind
		m.answered = at
	case e.Kind == Start:
		r = &run{message: m, process: p, start: at, read: never, returned: never, settled: never}
		h.unsettled[key] = r
		h.runs = append(h.runs, r)
		m.runs = append(m.runs, r)
		p.running++
	case r == nil:
	case e.Kind == Read:
		r.read = at
	case e.Kind == Return:
		r.returned = at
		p.running--
	case e.Kind == Settled:
		r.settled = at
		delete(h.unsettled, key)
	}
}

func (h *History) tick(p *process, at int) {
	p.finished = true
	for _, other := range h.processes {
		if other.ticking && !other.finished {
			return
		}
	}
	for _, other := range h.processes {
		other.finished = false
	}
	h.rounds = append(h.rounds, at)
}

// Rounds returns the number of complete rounds. In one round, every live process starts at least one
// job of its own probe queue, which has no limit. Rules measure waits in rounds and not in seconds,
// so a loaded machine or a slow database slows this clock down too.
func (h *History) Rounds() int { return len(h.rounds) }

// afterRounds returns the position at which n rounds are complete that end after from, or never.
func (h *History) afterRounds(from, n int) int {
	i, _ := slices.BinarySearch(h.rounds, from)
	if i+n > len(h.rounds) {
		return never
	}
	return h.rounds[i+n-1]
}

// Running returns the ids of the messages that are in a handler of a live process.
func (h *History) Running() []int {
	var ids []int
	for _, r := range h.runs {
		if r.end() == never {
			ids = append(ids, r.id)
		}
	}
	return ids
}

// end returns the position up to which the handler was certainly running.
func (r *run) end() int { return min(r.returned, r.process.died) }

// event returns the event at a position, or the zero Event for never.
func (h *History) event(at int) *Event {
	if at == never {
		return new(Event)
	}
	return &h.Events[at]
}

// outcome returns the result of the handler, or "" if it did not return.
func (h *History) outcome(r *run) Outcome { return h.event(r.returned).Outcome }

// verdict returns the action that was applied to the run, or "" if none is known to have succeeded.
func (h *History) verdict(r *run) Outcome {
	if e := h.event(r.settled); e.Err == "" {
		return e.Outcome
	}
	return ""
}

// fenced reports whether the run lost its lease, lock or session. The message then belonged to
// another consumer, so the run may overlap with later ones.
func (h *History) fenced(r *run) bool { return h.event(r.settled).Err != "" }

// first returns the position of the first event of m with the given kind, or never.
func (h *History) first(m *message, kind Kind) int {
	for _, at := range m.events {
		if h.Events[at].Kind == kind {
			return at
		}
	}
	return never
}

// occurs reports whether an event of one of the kinds lies between two positions.
func (h *History) occurs(from, to int, kinds ...Kind) bool {
	return slices.ContainsFunc(h.Events[from:min(to, len(h.Events))], func(e Event) bool { return slices.Contains(kinds, e.Kind) })
}

// disturbed reports whether a fault overlaps the time between two positions. A server notices a
// fault some time after it happens, so an earlier fault counts for a few more rounds.
func (h *History) disturbed(from, to int) bool {
	return slices.ContainsFunc(h.faults, func(f fault) bool { return h.overlaps(f, from, to) })
}

// aftermath is how many rounds a server may take to notice a dead process, and a pool to discard
// its broken connections.
const aftermath = 10

func (h *History) overlaps(f fault, from, to int) bool {
	if len(h.rounds) > 0 {
		f.to = h.afterRounds(f.to, aftermath)
	}
	return f.from <= to && f.to >= from
}

// beginningOfLoss returns the earliest position at which the loss that a Lost event reports may have happened.
// A stalled process learns that a claim's lease has ended only after another process has taken the row.
func (h *History) beginningOfLoss(at int) int {
	lost := &h.Events[at]
	if !strings.Contains(lost.Err, settle.ErrLeaseLost.Error()) {
		return at
	}
	for i := at - 1; i >= 0; i-- {
		if e := &h.Events[i]; e.Process == lost.Process && (e.Kind == Start || e.Kind == Up) {
			return i
		}
	}
	return at
}

// mayDuplicate reports whether the manual allows a second copy of m at the given position.
func (h *History) mayDuplicate(m *message, at int) bool {
	retried := func(r *run) bool { return r.returned < at && !h.outcome(r).final() }
	return m.Relayed || h.Broker && h.disturbed(m.published, at) || h.DuplicatesRetries && slices.ContainsFunc(m.runs, retried)
}
