package settletest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/settlemq/settle"
)

// testCase holds the state of one rule's subtest: its current queue and the events observed on it.
// It lives until the subtest ends. Its methods run on the test goroutine; handlers may use only
// violation and values that have their own lock.
type testCase struct {
	testing.TB
	fixture Fixture
	rule    Rule
	variant string // shown in failures, such as "8 workers"

	spec    Spec
	queue   *Queue
	journal *journal
	log     logTail

	finished sync.Once
	done     chan struct{} // closed when the case ends, to unblock its handlers
}

// runCase runs one case and then checks for leaked goroutines.
func runCase(t testing.TB, f Fixture, r Rule, run func(*testCase)) {
	c := &testCase{TB: t, fixture: f, rule: r, done: make(chan struct{})}
	watch := newGoroutines
	if f.Parallel {
		watch = ownGoroutines
	}
	running := watch()
	// Cleanups run in reverse order, so these two run after those of the case and its queue.
	t.Cleanup(func() {
		if f.hasGap(RuleGoroutines) || c.Failed() {
			return // a failed case may have left its handlers blocked
		}
		if left := leakedStacks(running, f.Deadline); left != "" {
			c.violation(RuleGoroutines, "after the case %q these are still there:\n%s", r, left)
		}
	})
	t.Cleanup(func() {
		if text := c.log.String(); c.Failed() && text != "" {
			c.Logf("the runtime's log, its end:\n%s", text)
		}
	})
	run(c)
}

// open creates a new queue and an empty journal for the case.
func (c *testCase) open(spec Spec) {
	c.Helper()
	spec.Batch = max(spec.Batch, 1)
	c.spec = spec
	c.journal = newJournal()
	c.queue = c.fixture.New(c, spec)
	if c.queue == nil || c.queue.Source == nil || c.queue.Publish == nil {
		c.Fatalf("settletest: Fixture.New returned a queue without Source or Publish for %+v", spec)
	}
	if p := c.queue.Source.Place(); p.Broker == "" || p.Queue == "" {
		c.Fatalf("settletest: Source.Place is %+v: it needs a Broker and a Queue", p)
	}
	if spec.DeadLetter && c.queue.DeadLetter == "" {
		c.Fatalf("settletest: Fixture.New returned no DeadLetter for %+v", spec)
	}
}

// finish unblocks the handlers that still wait.
func (c *testCase) finish() { c.finished.Do(func() { close(c.done) }) }

// requireField ends the case if an optional Queue field that the rule needs is not set.
func (c *testCase) requireField(has bool, field string) {
	c.Helper()
	if !has {
		c.Fatalf("settletest: the rule %q needs Queue.%s: set it, or name the rule in Fixture.Gaps with the reason", c.rule, field)
	}
}

// limitSpec returns a Spec with an attempt limit and a dead-letter queue. It omits the limit if the
// backend supports none.
func (c *testCase) limitSpec(attempts int) Spec {
	if c.fixture.hasGap(RuleCap) {
		return Spec{DeadLetter: true}
	}
	return Spec{MaxAttempts: attempts, DeadLetter: true}
}

// countingSpec returns a Spec for messages that fail and then succeed. It sets an attempt limit
// that they do not reach, because some backends count failures only when there is a limit.
func (c *testCase) countingSpec() Spec { return c.countingSpecWith(20) }

// countingSpecWith is like countingSpec with the given attempt limit.
func (c *testCase) countingSpecWith(attempts int) Spec {
	if c.fixture.hasGap(RuleCap) || c.fixture.hasGap(RuleDeadLetter) {
		return Spec{}
	}
	return Spec{MaxAttempts: attempts, DeadLetter: true}
}

// violation reports that rule r is violated, and the observation. The case continues. It is safe
// for concurrent use.
func (c *testCase) violation(r Rule, format string, args ...any) {
	c.Helper()
	in := ""
	if c.variant != "" {
		in = " (" + c.variant + ")"
	}
	c.Errorf("broken rule %q: %s%s\n\tseen: %s", r, r.Sentence(), in, fmt.Sprintf(format, args...))
}

// fail reports a violation of the case's own rule.
func (c *testCase) fail(format string, args ...any) {
	c.Helper()
	c.violation(c.rule, format, args...)
}

// fatal is like fail, but ends the case.
func (c *testCase) fatal(format string, args ...any) {
	c.Helper()
	c.violation(c.rule, format, args...)
	c.FailNow()
}

// await waits until cond is true. At the deadline it ends the case with the message missing.
func (c *testCase) await(cond func() bool, missing string, args ...any) {
	c.Helper()
	if !c.eventually(cond) {
		c.fatal("%s; waited %v. %s", fmt.Sprintf(missing, args...), c.fixture.Deadline, c.journal)
	}
}

// eventually reports whether cond becomes true before the deadline.
func (c *testCase) eventually(cond func() bool) bool { return c.within(c.fixture.Deadline, cond) }

// within reports whether cond becomes true within d.
func (c *testCase) within(d time.Duration, cond func() bool) bool {
	deadline := time.Now().Add(d)
	for pause := time.Millisecond; !cond(); pause = min(2*pause, 20*time.Millisecond) {
		if time.Now().After(deadline) {
			return cond()
		}
		time.Sleep(pause)
	}
	return true
}

// deadlineContext returns a context that expires after Fixture.Deadline.
func (c *testCase) deadlineContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), c.fixture.Deadline)
}

// publish enqueues one message for each name. The suite identifies a message by the name in its
// body.
func (c *testCase) publish(names ...string) {
	c.Helper()
	msgs := make([]settle.Message, len(names))
	for i, name := range names {
		msgs[i] = settle.Message{Body: body(name)}
	}
	c.send(msgs...)
}

func (c *testCase) send(msgs ...settle.Message) {
	c.Helper()
	ctx, cancel := c.deadlineContext()
	defer cancel()
	if err := c.queue.Publish(ctx, msgs...); err != nil {
		c.Fatalf("settletest: Queue.Publish of %d messages failed: %v", len(msgs), err)
	}
}

// body encodes a message name as JSON, because some tables accept only JSON.
func body(name string) []byte { return []byte(`"` + name + `"`) }

// nameOf returns the name that a body encodes.
func nameOf(body []byte) string { return strings.Trim(string(body), `"`) }

// names returns n names: m00, m01, ...
func names(n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf("m%02d", i)
	}
	return all
}

// expectRemaining waits until the queue holds want messages. No consumer may be open.
func (c *testCase) expectRemaining(want int) {
	c.Helper()
	if c.queue.Remaining == nil {
		if want == 0 {
			c.expectNothingBefore("last")
		}
		return
	}
	if got, ok := c.awaitRemaining(func(n int) bool { return n == want }); !ok {
		c.fatal("%d messages are in the queue, and %d should be. %s", got, want, c.journal)
	}
}

// awaitRemaining waits until accept is true for the result of Queue.Remaining. It returns the last
// result, and false at the deadline.
func (c *testCase) awaitRemaining(accept func(n int) bool) (got int, ok bool) {
	c.Helper()
	var err error
	ok = c.eventually(func() bool {
		ctx, cancel := c.deadlineContext()
		defer cancel()
		got, err = c.queue.Remaining(ctx)
		return err == nil && accept(got)
	})
	if err != nil {
		c.Fatalf("settletest: Queue.Remaining failed: %v", err)
	}
	return got, ok
}

// expectNothingBefore checks that a queue without Remaining is empty. It publishes a final message
// and fails if another arrives first.
func (c *testCase) expectNothingBefore(name string) {
	c.Helper()
	c.publish(name)
	otherCalls := func() int { return c.journal.callCount() - c.journal.handled(name) }
	earlier := otherCalls()
	s := c.serve(serviceConfig{handler: ack})
	c.await(func() bool { return c.journal.mayHaveEnded(name) }, "the last message %q did not come", name)
	s.stop()
	if n := otherCalls() - earlier; n > 0 {
		c.fatal("%d messages were left in the queue. %s", n, c.journal)
	}
}

// expectDeadLetters waits until the dead-letter queue holds exactly the named messages, and returns
// them by name. All services must have stopped.
func (c *testCase) expectDeadLetters(want ...string) map[string]DeadLetter {
	c.Helper()
	want = slices.Sorted(slices.Values(want))
	var got []string
	var all []DeadLetter
	c.eventually(func() bool {
		all = c.readDeadLetters()
		got = nil
		for _, d := range all {
			got = append(got, nameOf(d.Body))
		}
		slices.Sort(got)
		return len(got) >= len(want)
	})
	if !slices.Equal(got, want) {
		c.fatal("the dead letters are %q, and should be %q. %s", got, want, c.journal)
	}
	byName := make(map[string]DeadLetter)
	for _, d := range all {
		byName[nameOf(d.Body)] = d
	}
	return byName
}

func (c *testCase) readDeadLetters() []DeadLetter {
	c.Helper()
	c.requireField(c.queue.DeadLetters != nil, "DeadLetters")
	ctx, cancel := c.deadlineContext()
	defer cancel()
	all, err := c.queue.DeadLetters(ctx)
	if err != nil {
		c.Fatalf("settletest: Queue.DeadLetters failed: %v", err)
	}
	return all
}

// logger returns a logger whose last lines are shown when the case fails.
func (c *testCase) logger() *slog.Logger { return slog.New(slog.NewTextHandler(&c.log, nil)) }

// logTail is a writer that keeps the last maxLogBytes of a log.
type logTail struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

const maxLogBytes = 8 << 10

func (l *logTail) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, err := l.text.Write(p)
	if over := l.text.Len() - maxLogBytes; over > 0 {
		l.text.Next(over)
	}
	return n, err
}

func (l *logTail) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// isLost reports whether err means that the session no longer holds the delivery.
func isLost(err error) bool {
	return errors.Is(err, settle.ErrSessionLost) || errors.Is(err, settle.ErrLeaseLost)
}

// isDeferred reports whether the server rejected a settlement and the source deferred the message.
func isDeferred(err error) bool {
	var r *settle.RefusedError
	return errors.As(err, &r) && r.PutOff
}
