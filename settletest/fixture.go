package settletest

import (
	"context"
	"testing"
	"time"

	"github.com/settlemq/settle"
)

// Fixture describes one configuration of a backend. Only New is required. List the rules that the
// backend cannot support in Gaps.
type Fixture struct {
	// New creates an empty queue for one test, or calls t.Fatal. It must register a t.Cleanup that
	// removes the queue and closes everything it opened, including idle HTTP connections, because
	// the suite checks for leaked goroutines.
	New func(t testing.TB, spec Spec) *Queue

	// Refused returns a source and options with a MaxAttempts that the source cannot enforce, such
	// as a table without an attempt column. Its Open must return a [*settle.ConfigError]. If
	// Refused is nil, list [RuleRefuse] in Gaps.
	Refused func(t testing.TB) (settle.Source, settle.Options)

	// Ordered opts in to [RuleHandover]. It has one function for each configuration that promises
	// order across consumers, such as a single active consumer, keyed by a name for failure messages.
	// Each function works like New and must set [Queue.Second]. All messages of the case have the same
	// Key. If Ordered is empty, the rule is skipped.
	Ordered map[string]func(t testing.TB, spec Spec) *Queue

	// HandoverCounts declares that the broker counts an attempt for each prefetched message when an
	// ordered queue changes its consumer. [RuleHandover] then checks order and overlap only.
	HandoverCounts bool

	// CountsSnoozes declares that the source stores Delivery.Snoozes. Without it, [RuleSnoozeCount]
	// also accepts a count that is always 0.
	CountsSnoozes bool

	// CountsCrashes declares that the source supports Options.MaxCrashes, and that Queue.Sever looks
	// like a crash to it. [RuleCrashes] then fails where it would otherwise be skipped.
	CountsCrashes bool

	// Gaps maps each unsupported rule to the reason. These rules are skipped and listed in the
	// output. An unknown rule or an empty reason fails the suite.
	//
	// For a source that counts attempts, a gap at [RuleReleaseFree] implies one at [RuleRestarts].
	Gaps map[Rule]string

	// Echoes declares that the broker occasionally delivers one retry to two consumers.
	// [RuleTwoConsumers] then logs the duplicate and starts over, at most twice.
	Echoes bool

	// Deadline is how long the suite waits for an expected event, such as a redelivery. Only
	// failing tests wait this long, so choose it generously. The default is 15 s.
	Deadline time.Duration

	// Delay is the delay that tests pass to RetryAfter. It should be well above the precision of
	// the broker's clock. The default is 250 ms.
	Delay time.Duration

	// Lease is the shortest lease (visibility timeout, ack deadline) that New can give a queue.
	// [RuleLease] requests it in Spec.Lease and runs handlers for three times as long. If New cannot
	// change the lease, set Lease to the one that it uses. A backend without leases may set any short
	// duration. The default is 2 s.
	Lease time.Duration

	// Parallel declares that other tests run alongside the suite. The leak check then considers
	// only goroutines that descend from the test. It misses those started by [time.AfterFunc], so
	// run one fixture without Parallel.
	Parallel bool

	// Concurrency is how many rules run concurrently. Each rule has its own queue and mostly waits,
	// so 4 to 8 shorten the suite considerably. Concurrent rules find leaked goroutines as with
	// Parallel. New must be safe for concurrent use, and Sever, Refuse and Revoke must affect only
	// their own queue. The default is 1.
	Concurrency int

	// Serial lists rules that run alone, after the others, when Concurrency is above 1. Use it for
	// rules whose faults affect the whole broker.
	Serial []Rule
}

// Spec describes the queue that one test needs.
type Spec struct {
	// MaxAttempts is the attempt limit that the test uses. Zero means none.
	MaxAttempts int
	// DeadLetter requests a dead-letter queue. It normally accompanies MaxAttempts.
	// [RuleCapNowhere] sets only MaxAttempts, which Check or Open must reject. If [RuleCap] is a gap,
	// dead-letter tests set only DeadLetter.
	DeadLetter bool
	// Delay is the longest delay that the test uses. Zero means none.
	Delay time.Duration
	// Batch is the BatchSize of a test that uses HandleBatch, and otherwise 1.
	Batch int
	// Lease is the lease duration that [RuleLease] needs: Fixture.Lease, or a multiple of it. A shorter
	// lease is allowed. It is zero for the other rules, which accept any lease.
	Lease time.Duration
}

// Queue is a test queue: the source that consumes it and the operations that the suite performs
// from outside. Publish, Remaining and DeadLetters may be called while a consumer is open.
type Queue struct {
	// Source consumes the queue. The suite may open it again after it closed.
	Source settle.Source
	// DeadLetter is the value for Options.DeadLetter, or empty if Spec requested none.
	DeadLetter string

	// Publish enqueues messages in order, like a [settle.Publisher]. It must work before Source is
	// first opened and after Sever.
	//
	// The suite identifies messages by Body, a short JSON string except in [RuleBodies].
	// [RuleHeaders], [RuleDeadLetterHeaders] and [RuleDeadRedrive] also set text Headers,
	// CorrelationID, Type and ContentType. [RuleExpires] sets Expires, and [RuleHandover] sets Key.
	Publish func(ctx context.Context, msgs ...settle.Message) error

	// Publisher opts in to [RulePublisher]. It is the backend's own publisher, with this queue as its
	// destination. The suite calls it after Source has been open once, and sets only Body, Delay and
	// Unique. If Publisher is nil, the rule is skipped.
	Publisher settle.Publisher

	// Remaining counts ready, delayed and unsettled messages. It may lag, but must become exact
	// once no consumer is open. If it is nil, the suite publishes a final message and checks that
	// no other arrives before it.
	Remaining func(ctx context.Context) (int, error)

	// DeadLetters returns all dead letters of this queue so far, in any order, including those that
	// an earlier call removed. If it is nil, list the rules that read dead letters in Gaps.
	DeadLetters func(ctx context.Context) ([]DeadLetter, error)

	// Sever takes the deliveries in flight away from the consumer, like a broken connection or an
	// expired lease, and returns when that is done. If it is nil, list the rules for lost sessions
	// in Gaps. For [RuleCrashes], it must make a lease expire instead of clearing it.
	Sever func(ctx context.Context) error

	// PublishAttempt publishes a message whose next delivery has the given attempt, 2 or more. If
	// it is nil, list [RulePastCap] in Gaps.
	PublishAttempt func(ctx context.Context, attempt int, m settle.Message) error

	// Refuse makes the server reject one action for the queued message with this body, for example
	// with a trigger or a full dead-letter queue. Action 0 rejects its delivery. Other messages
	// must be unaffected. The returned function ends the rejection. Refuse is called before a
	// consumer opens, possibly for several messages.
	//
	// If the source applies the action with a copy of the message, reject the write of the copy and
	// not the removal of the original. The suite can then detect a source that removes it too early.
	//
	// List actions that cannot be rejected in Gaps: [RuleRefusedAck], [RuleRefusedRetry],
	// [RuleRefusedDeadLetter] and [RuleRefusedReceive]. If the first three are all gaps, so is
	// [RuleRefusedSettle].
	Refuse func(ctx context.Context, action settle.Action, body []byte) (end func(context.Context) error, err error)

	// Revoke breaks the source's configuration while a consumer is open, for example by revoking a
	// permission or renaming the table. If the consumer would not notice, Revoke also severs it.
	// The returned function restores the configuration. If Revoke is nil, list [RuleSetUp] in Gaps.
	Revoke func(ctx context.Context) (restore func(context.Context) error, err error)

	// Nowhere names a destination to which the server rejects every redrive, such as a missing
	// queue. If it is empty and Source implements deadletter.Source, list [RuleDeadRefused] in
	// Gaps. The dead-letter browsing and depth rules apply only to sources that implement
	// deadletter.Source and settle.DepthSource.
	Nowhere string

	// Second consumes the same queue and shares nothing with Source, like another process. If it is
	// nil, list [RuleTwoConsumers] in Gaps.
	Second settle.Source
}

// DeadLetter is a message found in the dead-letter queue.
type DeadLetter struct {
	Body    []byte
	Headers settle.Headers
	Attempt int    // of the delivery that failed; 0 if the broker does not carry it
	Cause   string // why; empty if the broker does not carry it
}
