package rabbit

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

// This file determines the consumer timeout of a queue, and rejects a handler timeout that exceeds it.

// defaultConsumerTimeout is the server's default.
const defaultConsumerTimeout = 30 * time.Minute

// timeoutKey is the name of the consumer timeout in a policy.
const timeoutKey = "consumer-timeout"

// timeoutLimit is a consumer timeout, with the way to raise it. The zero value means that none is set.
type timeoutLimit struct {
	after time.Duration
	fix   string
}

// lowestTimeout returns the lowest of the limits that are set, or the zero value.
func lowestTimeout(limits ...timeoutLimit) (lowest timeoutLimit) {
	for _, l := range limits {
		if l.after > 0 && (lowest.after == 0 || l.after < lowest.after) {
			lowest = l
		}
	}
	return lowest
}

const (
	argumentTimeoutFix = "replace the queue with one that has a higher " + timeoutArgument
	serverTimeoutFix   = "raise consumer_timeout on the server, and set the source's ConsumerTimeout to its value"
	sourceTimeoutFix   = "raise the timeout on the server or in its policy, and the source's ConsumerTimeout with it; " +
		"if only the queue's " + timeoutArgument + " applies, remove ConsumerTimeout"
)

// shownTimeouts has the consumer timeouts that the management API shows.
type shownTimeouts struct{ consumed, crashQueue timeoutLimit }

// consumerTimeout returns the lower of the timeouts of the queue's argument and policy.
func (q *managedQueue) consumerTimeout(server version) timeoutLimit {
	ms, set := q.limit(timeoutKey)
	if !set || !server.atLeast(3, 12) || server.atLeast(4, 3) && q.Type != Quorum.String() {
		return timeoutLimit{}
	}
	l := timeoutLimit{time.Duration(ms) * time.Millisecond, argumentTimeoutFix}
	if q.limitedByPolicy(timeoutKey) {
		l.fix = fmt.Sprintf("raise %s in the policy %q of queue %q", timeoutKey, cmp.Or(q.Policy, q.OperatorPolicy), q.Name)
	}
	return l
}

// noteTimeouts records the consumer timeouts of the source's queues.
func (s *settings) noteTimeouts(queues []managedQueue, server version) {
	var shown shownTimeouts
	for _, q := range queues {
		switch q.Name {
		case s.queue:
			shown.consumed = q.consumerTimeout(server)
		case s.queue + crashSuffix:
			shown.crashQueue = q.consumerTimeout(server)
		}
	}
	s.state.timeouts.Store(&shown)
}

func (s *settings) shownTimeouts() shownTimeouts {
	if shown := s.state.timeouts.Load(); shown != nil {
		return *shown
	}
	return shownTimeouts{}
}

// timeout returns the consumer timeout, as far as it is known.
func (s *settings) timeout(server version) time.Duration { return s.timeoutLimit(server).after }

// timeoutLimit returns the lowest consumer timeout that is known. The server takes the lower of a queue's
// policy and argument, and ConsumerTimeout may stand for a policy that AMQP does not show.
func (s *settings) timeoutLimit(server version) timeoutLimit {
	l := lowestTimeout(s.shownTimeouts().consumed, timeoutLimit{s.queueTimeout(server), argumentTimeoutFix},
		timeoutLimit{s.consumerTimeout, sourceTimeoutFix})
	if l.after == 0 {
		return timeoutLimit{defaultConsumerTimeout, serverTimeoutFix}
	}
	return l
}

// queueTimeout returns the queue's x-consumer-timeout, or 0 if none is known. Servers before 3.12 ignore
// that argument.
func (s *settings) queueTimeout(server version) time.Duration {
	if !server.atLeast(3, 12) {
		return 0
	}
	if f := s.state.info.Load(); f != nil && f.timeout > 0 {
		return f.timeout
	}
	declared, _ := toField(s.queueSettings.Arguments[timeoutArgument])
	ms, _ := count(declared)
	return time.Duration(ms) * time.Millisecond
}

// timesOut reports whether the consumer timeout may apply.
func (s *settings) timesOut(server version) bool { return s.surelyTimesOut(server) || s.typeUnknown() }

// surelyTimesOut is like timesOut, but the source's type decides if that of the queue is hidden. From 4.3 on
// classic queues have no timeout, but a ConsumerTimeout that is set still holds.
func (s *settings) surelyTimesOut(server version) bool {
	return !server.atLeast(4, 3) || s.isQuorum() || s.consumerTimeout > 0 || s.shownTimeouts().consumed.after > 0
}

// handlerTimeout returns the longest time that a handler may take, and the setting that allows it.
func (s *settings) handlerTimeout() (setting string, timeout time.Duration) {
	if s.reg.JobTimeout > s.reg.Timeout {
		return "job.Timeout", s.reg.JobTimeout
	}
	return "Timeout", s.reg.Timeout
}

// checkTimeout rejects a handler timeout that a consumer timeout would cut short.
func (s *settings) checkTimeout(server version) *settle.ConfigError {
	var most timeoutLimit
	if s.surelyTimesOut(server) {
		most = s.timeoutLimit(server)
	}
	if s.countsCrashes() { // the mark of a running message is held in the crash queue
		most = lowestTimeout(most, s.shownTimeouts().crashQueue)
	}
	setting, timeout := s.handlerTimeout()
	if most.after == 0 || timeout <= most.after {
		return nil
	}
	return &settle.ConfigError{
		Source: s.name(), Setting: setting, Fix: "lower it; or " + most.fix,
		Reason: fmt.Sprintf("%v exceeds the consumer timeout of %v, after which the server redelivers a running message, "+
			"so a slow job would never complete", timeout, most.after),
	}
}

// inspectTimeout reads the policies of the source's queues, and then calls checkTimeout.
//
// watchPolicies keeps them current afterwards, so a reconnect waits for the management API only if the
// timeout is in doubt. It also reports an unavailable API, without which the session still opens.
func (o *opening) inspectTimeout(ctx context.Context) error {
	server := o.decl.ch.server
	inDoubt := !o.state.everOpened.Load() || o.state.timedOut.Load() || o.checkTimeout(server) != nil
	var unread error
	if api := o.broker.management; api != nil && inDoubt {
		reading, cancel := managementContext(ctx)
		defer cancel()
		reading, cancel = context.WithTimeout(reading, api.openWait)
		defer cancel()
		var queues []managedQueue
		if queues, unread = api.queues(reading, usedQueues{consumed: o.queue}.pattern()); unread == nil {
			o.noteTimeouts(queues, server)
		}
	}
	config := o.checkTimeout(server)
	if config == nil {
		return nil
	}
	if unread != nil && o.timeoutLimit(server).fix == serverTimeoutFix {
		config.Reason += fmt.Sprintf("; a policy that raises the timeout could not be read (%v)", unread)
		config.Transient = true
	}
	return config
}
