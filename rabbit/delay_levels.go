package rabbit

import (
	"cmp"
	"fmt"
	"maps"
	"math/bits"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// DelayLevels delays messages in a fixed set of quorum queues, for up to 48 days and without a
// plugin. A short delay does not wait behind a long one, so it suits exponential backoff with jitter,
// such as that of [settle.JobOptions]. Waiting messages survive a restart of the server and the loss
// of a minority of its nodes.
//
// Each consumed queue has its own levels: "<queue>.retry.1s", "<queue>.retry.2s", "<queue>.retry.4s"
// and so on. A message passes through the levels that add up to its delay, and then waits 100 ms in
// "<queue>.retry.100". A delay is therefore rounded up by less than a second.
//
// DeclareTopology declares these queues, an exchange of the same name for each, and the exchange
// "<queue>.retry.0s". Exclude the queues from server policies that set expires, which would delete them
// with their messages. With Config.ManagementURL, a consumer reports such a policy, and keeps the
// levels alive while it runs.
//
// A consumer reports a deleted level within a minute, and recreates it with DeclareTopology. The
// server repeats a failed move, for example to a full queue, after three minutes. A message that
// returns early, because of a message-ttl policy or clock skew above 50 ms, waits again. If one
// process creates the levels of dozens of queues, raise Runtime.StartTimeout for its first start.
//
// On 4.0 to 4.2, a queue expires only its next message in priority order. Messages with a priority
// above 4 and other messages can then hold each other up in a level, so do not mix them there.
type DelayLevels struct {
	// Max is the longest delay of one pass through the levels. The default and upper limit is 48 days,
	// which takes 23 queues. The 4 h of settle.JobOptions take 15. A retry or snooze that is too long
	// for the levels passes through them several times, which spends no further attempt. Such a
	// publish fails.
	//
	// Max can change in a rolling deploy. Raise it on consumers before publishers.
	Max time.Duration
}

const (
	maxLevelsDelay = 48 * 24 * time.Hour

	// exitDelay is spent in the exit queue, which every message passes last. It returns the message
	// through the default exchange, so that consumers with any Delay see an ordinary retry.
	exitDelay = 100 * time.Millisecond
)

// levels returns the number of levels. Level n holds a message for 2^n seconds.
func (l DelayLevels) levels() int {
	seconds := (cmp.Or(l.Max, maxLevelsDelay) + time.Second - 1) / time.Second
	return bits.Len64(uint64(seconds) + 1) // their sum is an exclusive limit
}

// asLevels returns d as a DelayLevels, if it is one.
func asLevels(d Delay) (DelayLevels, bool) {
	if l, ok := d.(*DelayLevels); ok {
		return *l, true
	}
	l, ok := d.(DelayLevels)
	return l, ok
}

func (l DelayLevels) place() (settle.DelayPlace, time.Duration) {
	return settle.DelayBySource, time.Second<<l.levels() - time.Second
}

func (l DelayLevels) check(s *settings) error {
	if err := l.checkMax(s.name()); err != nil {
		return err
	}
	for _, q := range l.topology(s.queue).Queues {
		if q.Name == s.reg.DeadLetter {
			return s.deadLetterWaitsError()
		}
	}
	return nil
}

func (l DelayLevels) checkMax(source string) error {
	if l.Max >= 0 && l.Max <= maxLevelsDelay {
		return nil
	}
	return &settle.ConfigError{
		Source: source, Setting: "Delay", Reason: fmt.Sprintf("DelayLevels.Max of %v is out of range", l.Max),
		Fix: "use zero for 48 days, or a shorter positive duration",
	}
}

// seconds returns how long a message with a delay of d spends in the levels. If d exceeds their sum,
// the message returns early and waits again.
func (l DelayLevels) seconds(d time.Duration) uint {
	_, sum := l.place()
	return uint((min(d, sum) - exitDelay + time.Second - 1) / time.Second)
}

// passedAll reports whether a received message has waited in every level, as one with a delay above
// their sum does.
func (l DelayLevels) passedAll(d *amqp.Delivery) bool {
	return len(list(d.Headers[deathHeader])) > l.levels() // the exit queue also has an entry
}

func (l DelayLevels) actualDelay(d time.Duration) time.Duration {
	return time.Duration(l.seconds(d))*time.Second + exitDelay
}

// send addresses the message to its highest level. The routing key has the binary digits of the
// seconds, lowest first, so that neither keys nor bindings depend on Max.
func (l DelayLevels) send(queue string, out *outgoing, d time.Duration) {
	out.setDue(time.Now().Add(d))
	// A forwarded x-death that names a level would look like a dead-letter cycle.
	maps.DeleteFunc(out.msg.Headers, func(name string, _ any) bool { return recordsDeath(name) })
	seconds := l.seconds(d)
	// One entry per level, one for the exit queue, and the x-first-death and x-last-death headers.
	out.growth = (bits.OnesCount(seconds) + 3) * (deathEntrySize + 2*len(queue))
	if seconds == 0 {
		out.key = exitQueue(queue).Name
		return
	}
	digits := make([]string, bits.Len(seconds))
	for level := range digits {
		digits[level] = strconv.Itoa(int(seconds >> level & 1))
	}
	out.exchange = levelName(queue, len(digits)-1)
	out.key = strings.Join(digits, ".")
}

// deathEntrySize bounds the bytes of a level's x-death entry, without the consumed queue's name.
const deathEntrySize = 180

// levelName returns the name of a level's queue and of its exchange.
func levelName(queue string, level int) string {
	return queue + waitSuffix + "." + strconv.Itoa(1<<level) + "s"
}

func exitQueue(queue string) *Queue { return WaitQueue{PerDelay: true}.waitQueue(queue, exitDelay) }

// topology returns the objects of a queue's levels, lowest first. If they are declared in that order,
// the rest of a message's route exists once its highest level accepts it.
//
// Queues do not share levels, because a wait queue stops forwarding after 32 unconfirmed messages.
// One full or deleted queue would hold up the retries of all others.
func (l DelayLevels) topology(queue string) Topology {
	exit := exitQueue(queue)
	t := Topology{Queues: []Queue{*exit}}
	for level := range l.levels() {
		name := levelName(queue, level)
		lowerDigits := strings.Repeat("*.", level)
		wait := Binding{Exchange: name, Key: lowerDigits + "1.#", Queue: name}
		skip := Binding{Exchange: name, Key: lowerDigits + "0.#"}
		next := &DeadLetterRoute{AtLeastOnce: true}
		if level == 0 {
			skip.Queue = exit.Name
			next.Key = exit.Name
		} else {
			skip.ToExchange = levelName(queue, level-1)
			next.Exchange = skip.ToExchange
		}
		t.Exchanges = append(t.Exchanges, Exchange{Name: name, Kind: Topic})
		t.Queues = append(t.Queues, Queue{Name: name, Kind: Quorum, TTL: time.Second << level, Overflow: RejectPublish, DeadLetter: next})
		t.Bindings = append(t.Bindings, skip, wait)
	}
	return t
}
