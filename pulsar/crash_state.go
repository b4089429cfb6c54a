package pulsar

import (
	"maps"
	"slices"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle/internal/backend"
)

// This file defines the records of the crash log, and derives Delivery.Crashes from them.

// crashRecord is one message of the crash log, in JSON. It is a stored format.
type crashRecord struct {
	Kind    string `json:"kind"`
	Source  string `json:"source"`  // the topics and the subscription; sources can share a log
	Session string `json:"session"` // the writer

	Sequence int64               `json:"sequence,omitempty"`
	Window   int                 `json:"window,omitempty"`
	Lost     []string            `json:"lost,omitempty"`
	Ends     map[string][2]int64 `json:"ends,omitempty"` // the last ledger and entry, by partition
	Message  string              `json:"message,omitempty"`
	Crashes  int                 `json:"crashes,omitempty"`
}

// The kinds of crashRecord. Readers ignore other kinds.
const (
	// recordOpen announces a session that prefetches up to Window messages of a partition. The
	// session repeats it with a higher Sequence.
	recordOpen = "open"
	// recordClosed ends a session that settled all its deliveries.
	recordClosed = "closed"
	// recordLost ends the sessions in Lost, which disappeared. The next Window messages that a session
	// receives from each partition, up to Ends, may have been interrupted.
	recordLost = "lost"
	// recordCount stores the Crashes of a Message.
	recordCount = "count"
)

// crashLoopInterval is the longest time between two crashes of one crash loop. Kubernetes waits up to
// 5 minutes before a restart.
const crashLoopInterval = 15 * time.Minute

// crashState is the result of the records that one session has read. It is safe for concurrent use.
type crashState struct {
	mu       sync.Mutex             // guards the fields below
	windows  map[string]int         // by open session
	counts   map[string]storedCount // by message ID
	loss     crashRecord            // the last recordLost
	lostAt   time.Time
	presumed map[string]int // by partition, the messages of loss.Window that were received
}

type storedCount struct {
	crashes int
	session string
}

func newCrashState() *crashState {
	return &crashState{windows: make(map[string]int), counts: make(map[string]storedCount), presumed: make(map[string]int)}
}

// apply adds a record that was published at the given time.
func (s *crashState) apply(r crashRecord, at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch r.Kind {
	case recordOpen:
		s.windows[r.Session] = r.Window
	case recordClosed:
		delete(s.windows, r.Session)
	case recordCount:
		s.counts[r.Message] = storedCount{max(r.Crashes, 0), r.Session}
	case recordLost:
		before := len(s.windows)
		for _, session := range r.Lost {
			delete(s.windows, session)
		}
		if len(s.windows) == before { // another session reported them first
			return
		}
		s.loss = r
		s.lostAt = at
		clear(s.presumed)
		maps.DeleteFunc(s.counts, func(_ string, c storedCount) bool { return c.crashes == 0 })
	}
}

// openSessions returns the sessions that have not ended, and the sum of their windows.
func (s *crashState) openSessions() (names []string, window int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, n := range s.windows {
		names = append(names, name)
		window += n
	}
	return names, window
}

// windowMissed reports whether sessions were lost soon after an earlier loss, while they ran no
// interrupted message. The message that crashes the process may then lie beyond the window.
func (s *crashState) windowMissed(lost []string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.counts {
		if c.crashes >= backend.SuspectCrashes && slices.Contains(lost, c.session) {
			return false
		}
	}
	return time.Since(s.lostAt) < crashLoopInterval
}

// interrupted reports whether m has a positive count.
func (s *crashState) interrupted(m client.Message) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	crashes, _ := s.lookup(m)
	return crashes > 0
}

// receive returns the count of m. Unless the count is stored, m uses up part of the window.
func (s *crashState) receive(m client.Message) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	crashes, presumed := s.lookup(m)
	if presumed {
		s.presumed[m.Topic()]++
	}
	return crashes
}

// lookup returns the count of m, and whether it comes from the window. The caller holds mu.
func (s *crashState) lookup(m client.Message) (crashes int, presumed bool) {
	id := m.ID()
	if len(s.counts) > 0 {
		if c, stored := s.counts[messageID(id)]; stored {
			return c.crashes, false
		}
	}
	end, known := s.loss.Ends[m.Topic()]
	if !known || (entryID{end[0], end[1]}).before(entryOf(id)) {
		return 0, false
	}
	// A batch can be redelivered with its acknowledged messages, which must not fill the window.
	if s.presumed[m.Topic()]-int(max(id.BatchIdx(), 0)) >= s.loss.Window {
		return 0, false
	}
	return 1, true
}
