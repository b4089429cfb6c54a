package settlemem

import (
	"container/heap"
	"context"
	"fmt"
	"slices"
	"sort"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backoff"
)

// Queue is a queue of a [Broker]. It implements [settle.Source] and [settle.Publisher].
type Queue struct {
	broker   *Broker
	name     string
	imitated settle.Source // nil: none

	mu       sync.Mutex // guards what follows, and the deliveries of the queue's consumers
	ready    sync.Cond  // a message is ready, or a consumer ends
	waiting  int        // receivers on ready
	levels   []level    // the ready messages, the highest priority first
	delayed  delays
	timer    *time.Timer // of the first delayed message
	size     int         // ready, delayed and unsettled
	last     int         // the place that was given out last
	keys     keys
	emptied  chan struct{} // closed when size reaches 0; nil: nobody waits
	sessions map[*consumer]struct{}
}

// message is one message in the broker, wherever it is.
type message struct {
	settle.Message
	attempts  int // deliveries so far
	snoozes   int
	refusals  int // how often it was put off since it was last settled
	place     int // its place among the ready: it comes back to it when it is given back
	published time.Time
	due       time.Time // when its last delay is over; zero: it had none
	expires   time.Time // zero: never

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

// Check implements [settle.Source]. It rejects a DeadLetter that names the queue itself, and any
// options that the imitated source rejects.
func (q *Queue) Check(r settle.Registration) error {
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
	if r.MaxAttempts > 0 && r.DeadLetter == "" {
		r.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("MaxAttempts is %d and DeadLetter is empty: a message at the attempt limit is dropped", r.MaxAttempts)})
	}
	c := &consumer{queue: q, registration: r}
	c.unsettled.next, c.unsettled.prev = &c.unsettled, &c.unsettled
	q.mu.Lock()
	q.sessions[c] = struct{}{}
	q.mu.Unlock()
	return c, nil
}

// add puts a new message in.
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
	q.last++
	m.place = q.last
	q.level(m.Priority).pushBack(m)
	q.wake()
}

// putBack makes a message ready in the place it had. The caller holds mu.
func (q *Queue) putBack(m *message) {
	m.inFlight = false
	q.level(m.Priority).pushFront(m)
	q.wake()
}

// A message that is refused is put off for minPause, and twice as long each time, up to maxPause.
const (
	minPause = 50 * time.Millisecond
	maxPause = time.Minute
)

// putOff makes a message ready later, because the server refuses something for it. The caller holds mu.
func (q *Queue) putOff(m *message) {
	pause := backoff.Double(minPause, maxPause, m.refusals)
	m.refusals++
	q.put(m, pause)
}

func (q *Queue) wake() {
	if q.waiting > 0 {
		q.ready.Signal()
	}
}

// level returns the ready messages of a priority. The caller holds mu.
func (q *Queue) level(priority int) *level {
	if len(q.levels) > 0 && q.levels[0].priority == priority {
		return &q.levels[0] // nearly always the only one
	}
	i, ok := slices.BinarySearchFunc(q.levels, priority, func(l level, p int) int { return p - l.priority })
	if !ok {
		q.levels = slices.Insert(q.levels, i, level{priority: priority})
	}
	return &q.levels[i]
}

// pop takes the next ready message; nil if there is none. The caller holds mu.
func (q *Queue) pop() *message {
	for i := range q.levels {
		if m := q.levels[i].popFront(); m != nil {
			return m
		}
	}
	return nil
}

// gone says that a message has left the queue for good. The caller holds mu.
func (q *Queue) gone() {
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
		q.timer = time.AfterFunc(wait, q.ripen)
		return
	}
	q.timer.Reset(wait)
}

// ripen makes ready what was delayed until now.
func (q *Queue) ripen() {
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
	for _, c := range severed { // no Receive may be under way to tell of it
		c.registration.Notify(settle.Notice{Kind: settle.NoticeLost, Err: fmt.Errorf("%s: severed: %w", q.Name(), settle.ErrSessionLost)})
	}
}

// level is the ready messages of one priority: a ring.
type level struct {
	priority int
	buf      []*message // a power of two long
	head, n  int
}

func (l *level) at(i int) int { return (l.head + i) & (len(l.buf) - 1) }

func (l *level) grow() {
	if l.n < len(l.buf) {
		return
	}
	grown := make([]*message, max(16, 2*len(l.buf)))
	copy(grown, l.list())
	l.buf, l.head = grown, 0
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
	for i := 1; i < l.n && l.buf[l.at(i)].place < m.place; i++ {
		l.buf[l.at(i-1)], l.buf[l.at(i)] = l.buf[l.at(i)], m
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

// remove takes out a message wherever it is, and reports whether it was there.
func (l *level) remove(m *message) bool {
	i := sort.Search(l.n, func(i int) bool { return l.buf[l.at(i)].place >= m.place })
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

// delays implements heap.Interface, the earliest first.
type delays []delayedMessage

type delayedMessage struct {
	at time.Time
	m  *message
}

func (h delays) Len() int           { return len(h) }
func (h delays) Less(i, j int) bool { return h[i].at.Before(h[j].at) }
func (h delays) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *delays) Push(x any)        { *h = append(*h, x.(delayedMessage)) }

func (h *delays) Pop() any {
	old := *h
	last := old[len(old)-1]
	old[len(old)-1] = delayedMessage{}
	*h = old[:len(old)-1]
	return last
}
