package symptom

import (
	"sync"
	"time"
)

// Queue watches one subscription. The zero value is ready to use, and safe for concurrent use.
//
// Messages only update counters. Everything that needs a clock is sampled by Check.
type Queue struct {
	mu        sync.Mutex // guards the fields below
	types     map[string]*jobType
	lastType  *jobType            // saves most lookups
	messages  map[uint64]*episode // of single messages, by their keys
	ended     int64               // deliveries that have ended in any way, since the last check
	lastErr   error
	lastErrAt time.Time
	depth     Depth
	peers     Peers
	running   map[any]run // by Call.Token
	idle      time.Time   // since when work waits and nothing ends
	passed    time.Time   // since when the oldest due message is passed over
	head      Depth       // the reading with which the backlog last moved

	busyChecks int // consecutive checks at which the process could not start another message

	unread      Finding // describes the failures of the depth query
	unreadCount int     // consecutive failures
	interrupted []Call  // cancelled by a drain, and not yet taken
}

const (
	maxTypes    = 200 // further types share one entry
	otherTypes  = "(other)"
	maxMessages = 1000
)

// jobType is the record of one Message.Type.
type jobType struct {
	name      string
	completed int64
	longest   time.Duration // of the runs that were not hung
	episodes  map[Kind]*episode
	snoozes   *snoozes // may be nil
}

// DefaultAfter is the default of Thresholds.After.
const DefaultAfter = 3 * time.Minute

// Thresholds is settle.Attention with its defaults applied.
type Thresholds struct {
	After       time.Duration
	LongestRun  time.Duration
	FailureRate float64
	Disabled    bool
}

// grace is the time that separates a delay from a fault, and a lull from a recovery.
func (t Thresholds) grace() time.Duration { return t.After / 3 }

// State is what a subscription is doing at a check.
type State struct {
	Thresholds
	Calls          []Call
	Workers, Batch int
	InFlight, Held int
	Open           bool          // it is neither paused nor failing
	Limited        bool          // a limit is delaying deliveries
	Ordered        bool          // a message may have to wait for the handler of another
	Interval       time.Duration // between two calls, as far as Rate and BatchWait cause it
}

// Check returns the findings that have lasted long enough. Call it many times per After.
func (q *Queue) Check(s State) []Finding {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	found := q.checkHandlers(&s, now)
	found = append(found, q.checkWaits(&s, now)...)
	found = append(found, q.checkBacklog(&s, now)...)
	found = append(found, q.checkEpisodes(s.Thresholds, now)...)
	found = append(found, q.checkSnoozes(s.Thresholds, now)...)
	found = append(found, q.checkUnread()...)
	q.countBusy(&s)
	q.ended = 0
	return found
}

// typeOf returns the record of a type. The caller holds mu.
func (q *Queue) typeOf(name string) *jobType {
	if q.lastType != nil && q.lastType.name == name {
		return q.lastType
	}
	t := q.types[name]
	if t == nil && len(q.types) >= maxTypes {
		name = otherTypes
		t = q.types[name]
	}
	if t == nil {
		if q.types == nil {
			q.types = make(map[string]*jobType)
		}
		t = &jobType{name: name, episodes: make(map[Kind]*episode)}
		q.types[name] = t
	}
	q.lastType = t
	return t
}

// NoteError keeps err as the likely cause of a stall.
func (q *Queue) NoteError(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.lastErr = err
	q.lastErrAt = time.Now()
}
