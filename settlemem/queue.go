package settlemem

import (
	"cmp"
	"container/heap"
	"context"
	"fmt"
	"slices"
	"sort"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/backoff"
)

// Queue is a queue of a [Broker]. It implements [settle.Source] and [settle.Publisher].
type Queue struct {
	broker   *Broker
	name     string
	imitated settle.Source // may be nil

	mu           sync.Mutex // guards the fields below, and the queue's consumers and deliveries
	ready        sync.Cond  // signals that a message is ready or a consumer has ended
	waiting      int        // receivers that wait on ready
	levels       levels     // the ready messages
	delayed      delays
	timer        *time.Timer // fires when the first delayed message is due
	size         int         // ready, delayed and unsettled
	lastPosition int         // the last position that was assigned
	keys         keys
	emptied      chan struct{} // closed when size reaches 0; nil if nobody waits
	sessions     map[*consumer]struct{}
}

// message is a ready, delayed or unsettled message. It belongs to one queue, whose mu guards it.
type message struct {
	settle.Message
	attempts   int // deliveries so far
	snoozes    int
	crashes    int
	rejections int // deferrals since it was last settled
	position   int // its rank among the ready messages, which a release keeps
	delayedAt  int // its index in the heap of delayed messages, while it is there
	published  time.Time
	due        time.Time // the end of its last delay; zero if it had none
	delayEnd   time.Time // Verdict.Due
	expires    time.Time // zero means never

	inFlight    bool
	superseded  bool     // a replacement took its key, so it is not delivered again
	predecessor *message // the superseded message that must not be in flight when this one starts
}

func newQueue(b *Broker, name string) *Queue {
	q := &Queue{broker: b, name: name, sessions: make(map[*consumer]struct{})}
	q.ready.L = &q.mu
	return q
}

// Name returns the queue's name as logs show it.
func (q *Queue) Name() string { return sourcePrefix + strconv.Quote(q.name) }

// Place implements settle.Source.
func (q *Queue) Place() settle.Place { return settle.Place{Broker: "memory", Queue: q.name} }

const sourcePrefix = "settlemem: queue "

// Imitate makes the queue validate options with source's Check, so that a test fails on options
// that production would reject. It contacts no server and returns q. Call it before the queue is
// opened:
//
//	orders := broker.Queue("orders").Imitate(&rabbit.QuorumQueue{
//		Broker: unused, Queue: "orders", DeclareTopology: true,
//	})
func (q *Queue) Imitate(source settle.Source) *Queue {
	q.imitated = source
	return q
}

// DefaultDeadLetter returns the default dead-letter queue of the imitated source, or "" if there is none.
func (q *Queue) DefaultDeadLetter() string {
	if own, ok := q.imitated.(settle.DefaultDeadLetterSource); ok {
		return own.DefaultDeadLetter()
	}
	return ""
}

// FallbackDeadLetter implements [settle.FallbackDeadLetterSource]. It returns "<queue>.dead", or else the
// fallback of the imitated source, which may be "".
func (q *Queue) FallbackDeadLetter() string {
	if q.imitated == nil {
		return q.name + ".dead"
	}
	if own, ok := q.imitated.(settle.FallbackDeadLetterSource); ok && own.FallbackDeadLetter() != q.name {
		return own.FallbackDeadLetter()
	}
	return ""
}

// Check implements [settle.Source]. It rejects MaxAttempts without a dead-letter queue, a DeadLetter that
// names the queue itself, and any options that the imitated source rejects.
func (q *Queue) Check(r settle.Registration) error {
	if r.MaxAttempts > 0 && r.DeadLetter == "" && !r.NoDeadLetter {
		return &settle.ConfigError{
			Source: q.Name(), Setting: "DeadLetter",
			Reason: "MaxAttempts is set without a dead-letter queue",
			Fix:    "set DeadLetter to a queue, or to settle.NoDeadLetter to drop such messages",
		}
	}
	if r.DeadLetter == q.name {
		return &settle.ConfigError{
			Source: q.Name(), Setting: "DeadLetter",
			Reason: "it is the consumed queue, so dead letters would be redelivered",
			Fix:    "name another queue",
		}
	}
	if q.imitated != nil {
		return q.imitated.Check(r)
	}
	return nil
}

// Open starts a session.
func (q *Queue) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if fail := q.broker.FailOpen; fail != nil {
		if err := fail(q.name); err != nil {
			return nil, err
		}
	}
	if err := q.Check(r); err != nil {
		return nil, err
	}
	if r.FallbackDeadLetter != "" {
		r.DeadLetter = r.FallbackDeadLetter
		if q.broker.has(r.DeadLetter) {
			r.FallbackExists()
		}
	}
	c := &consumer{queue: q, registration: r}
	c.unsettled.next = &c.unsettled
	c.unsettled.prev = &c.unsettled
	q.mu.Lock()
	q.sessions[c] = struct{}{}
	q.mu.Unlock()
	return c, nil
}

// add inserts a new message.
func (q *Queue) add(m *message, delay time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.size++
	q.put(m, delay)
}

// put makes a message ready, after a delay if there is one. The caller holds mu.
func (q *Queue) put(m *message, delay time.Duration) {
	m.inFlight = false
	if delay > 0 {
		m.due = time.Now().Add(delay)
		heap.Push(&q.delayed, delayedMessage{at: m.due, m: m})
		q.arm()
		return
	}
	q.lastPosition++
	m.position = q.lastPosition
	q.levels.of(m.Priority).pushBack(m)
	q.wake()
}

// putBack makes a message ready at its previous position. The caller holds mu.
func (q *Queue) putBack(m *message) {
	m.inFlight = false
	q.levels.of(m.Priority).pushFront(m)
	q.wake()
}

// A rejected message is deferred with exponential backoff, from minBackoff to maxBackoff.
const (
	minBackoff = 50 * time.Millisecond
	maxBackoff = time.Minute
)

// deferRejected delays a message whose delivery or settlement was rejected. The caller holds mu.
func (q *Queue) deferRejected(m *message) {
	pause := backoff.Double(minBackoff, maxBackoff, m.rejections)
	m.rejections++
	q.put(m, pause)
}

func (q *Queue) wake() {
	if q.waiting > 0 {
		q.ready.Signal()
	}
}

// shrink records that a message has left the queue. The caller holds mu.
func (q *Queue) shrink() {
	q.size--
	if q.size == 0 && q.emptied != nil {
		close(q.emptied)
		q.emptied = nil
	}
}

// arm sets the timer for the first delayed message. The caller holds mu.
func (q *Queue) arm() {
	if len(q.delayed) == 0 {
		return
	}
	wait := time.Until(q.delayed[0].at)
	if q.timer == nil {
		q.timer = time.AfterFunc(wait, q.promoteDue)
		return
	}
	q.timer.Reset(wait)
}

// promoteDue makes the delayed messages that are due ready.
func (q *Queue) promoteDue() {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	for len(q.delayed) > 0 && !q.delayed[0].at.After(now) {
		q.put(heap.Pop(&q.delayed).(delayedMessage).m, 0)
	}
	q.arm()
}

func (q *Queue) sever() {
	q.mu.Lock()
	var severed []*consumer
	for c := range q.sessions {
		c.end()
		severed = append(severed, c)
	}
	q.mu.Unlock()
	for _, c := range severed { // no Receive may be running to report the loss
		c.registration.Notify(settle.Notice{Kind: settle.NoticeLost, Err: fmt.Errorf("%s: severed: %w", q.Name(), settle.ErrSessionLost)})
	}
}

// levels holds the ready messages by priority. An empty level is dropped once it is the highest of several.
type levels struct {
	heap       []*level // highest priority first
	byPriority map[int]*level
}

// of returns the level of a priority.
func (s *levels) of(priority int) *level {
	if len(s.heap) > 0 && s.heap[0].priority == priority {
		return s.heap[0] // nearly always the only one
	}
	if s.byPriority == nil {
		s.byPriority = make(map[int]*level)
	}
	if s.byPriority[priority] == nil {
		s.byPriority[priority] = &level{priority: priority}
		heap.Push(s, s.byPriority[priority])
	}
	return s.byPriority[priority]
}

// first returns the highest level that has messages, or nil.
func (s *levels) first() *level {
	for len(s.heap) > 1 && s.heap[0].n == 0 {
		delete(s.byPriority, heap.Pop(s).(*level).priority)
	}
	if len(s.heap) == 0 || s.heap[0].n == 0 {
		return nil
	}
	return s.heap[0]
}

// next removes and returns the next ready message, or nil.
func (s *levels) next() *message {
	if l := s.first(); l != nil {
		return l.popFront()
	}
	return nil
}

// list returns the ready messages in delivery order.
func (s *levels) list() (all []*message) {
	for _, l := range slices.SortedFunc(slices.Values(s.heap), func(a, b *level) int { return cmp.Compare(b.priority, a.priority) }) {
		all = append(all, l.list()...)
	}
	return all
}

func (s *levels) Len() int           { return len(s.heap) }
func (s *levels) Less(i, j int) bool { return s.heap[i].priority > s.heap[j].priority }
func (s *levels) Swap(i, j int)      { s.heap[i], s.heap[j] = s.heap[j], s.heap[i] }
func (s *levels) Push(x any)         { s.heap = append(s.heap, x.(*level)) }

func (s *levels) Pop() any {
	last := s.heap[len(s.heap)-1]
	s.heap = slices.Delete(s.heap, len(s.heap)-1, len(s.heap))
	return last
}

// level is a ring buffer of the ready messages of one priority.
type level struct {
	priority int
	buf      []*message // its length is a power of two
	head, n  int
}

func (l *level) at(i int) int { return (l.head + i) & (len(l.buf) - 1) }

func (l *level) grow() {
	if l.n < len(l.buf) {
		return
	}
	grown := make([]*message, max(16, 2*len(l.buf)))
	copy(grown, l.list())
	l.buf = grown
	l.head = 0
}

func (l *level) pushBack(m *message) {
	l.grow()
	l.buf[l.at(l.n)] = m
	l.n++
}

func (l *level) pushFront(m *message) {
	l.grow()
	l.head = l.at(-1)
	l.buf[l.head] = m
	l.n++
	for i := 1; i < l.n && l.buf[l.at(i)].position < m.position; i++ {
		l.buf[l.at(i-1)] = l.buf[l.at(i)]
		l.buf[l.at(i)] = m
	}
}

func (l *level) popFront() *message {
	if l.n == 0 {
		return nil
	}
	m := l.buf[l.head]
	l.buf[l.head] = nil
	l.head = l.at(1)
	l.n--
	return m
}

// remove takes out a message at any position, and reports whether it was there.
func (l *level) remove(m *message) bool {
	i := sort.Search(l.n, func(i int) bool { return l.buf[l.at(i)].position >= m.position })
	if i == l.n || l.buf[l.at(i)] != m {
		return false
	}
	for ; i > 0; i-- {
		l.buf[l.at(i)] = l.buf[l.at(i-1)]
	}
	l.popFront()
	return true
}

func (l *level) list() []*message {
	all := make([]*message, l.n)
	for i := range all {
		all[i] = l.buf[l.at(i)]
	}
	return all
}

// delays is a heap of delayed messages, earliest first.
type delays []delayedMessage

type delayedMessage struct {
	at time.Time
	m  *message
}

func (h delays) Len() int           { return len(h) }
func (h delays) Less(i, j int) bool { return h[i].at.Before(h[j].at) }

func (h delays) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].m.delayedAt, h[j].m.delayedAt = i, j
}

func (h *delays) Push(x any) {
	d := x.(delayedMessage)
	d.m.delayedAt = len(*h)
	*h = append(*h, d)
}

func (h *delays) Pop() any {
	old := *h
	last := old[len(old)-1]
	old[len(old)-1] = delayedMessage{}
	*h = old[:len(old)-1]
	return last
}
