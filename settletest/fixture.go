// Package settletest is the contract of package settle as a test suite. Who
// writes a [settle.Source] describes it with a [Fixture] and calls [Run] from a
// test; every rule that the source breaks fails in a subtest of its own, with
// the rule in words.
//
//	func TestContract(t *testing.T) {
//		settletest.Run(t, settletest.Fixture{New: newQueue})
//	}
package settletest

import (
	"context"
	"testing"
	"time"

	"github.com/settlemq/settle"
)

// Fixture is one broker in one configuration, as the suite needs it. Only New
// must be set; what else a broker cannot offer is left out and named in Gaps.
type Fixture struct {
	// New makes a fresh, empty queue for one case. It registers with t.Cleanup
	// what removes the queue again and closes all that New opened, idle HTTP
	// connections included: after the case no goroutine may be there that was
	// not before New. It ends the case with t.Fatal when it cannot make a queue.
	New func(t testing.TB, spec Spec) *Queue

	// Refused returns a source and options with a MaxAttempts that it cannot
	// keep, such as a table without an attempt column. Its Open must answer with
	// a [*settle.ConfigError]. Nil needs a gap at [RuleRefuse].
	Refused func(t testing.TB) (settle.Source, settle.Options)

	// Ordered opts in to [RuleHandover]. It has one function for each configuration that promises
	// order across consumers, such as a single active consumer, keyed by a name for failure messages.
	// Each function works like New and must set [Queue.Second]. All messages of the case have the same
	// Key. If Ordered is empty, the rule is skipped.
	Ordered map[string]func(t testing.TB, spec Spec) *Queue

	// HandoverCounts declares that the broker counts an attempt for each prefetched message when an
	// ordered queue changes its consumer. [RuleHandover] then checks order and overlap only.
	HandoverCounts bool

	// Gaps says what this broker cannot do: rule by rule, the reason. Such a
	// rule is not run; each is listed in the output of the suite. A rule that
	// does not exist, and a gap without a reason, fail.
	Gaps map[Rule]string

	// Echoes says that the broker now and then sends one retry to two consumers, which no source can prevent. If
	// that happens in the case of [RuleTwoConsumers], the case logs it and begins anew, twice at most.
	Echoes bool

	// Deadline is how long the suite waits for a thing that must happen, such as
	// a message that must come again. It bounds failures; a case that passes never
	// waits for it. It should be far above what the broker needs. Default 15 s.
	Deadline time.Duration

	// Delay is what the cases ask of RetryAfter. It should be well above the
	// precision of the broker's clock. Default 250 ms.
	Delay time.Duration

	// Parallel says that other tests run beside the suite, such as the suite of
	// another fixture. Then only those goroutines count as left behind that the case
	// has started, or one of its goroutines. One that [time.AfterFunc] starts is not seen:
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

// Spec is what one case needs of its queue.
type Spec struct {
	// MaxAttempts is the cap that the case registers with. 0: none.
	MaxAttempts int
	// DeadLetter asks for a dead letter. It comes with a cap, but for two
	// cases: [RuleCapNowhere] has a cap alone, which the source may refuse at
	// Open; and if RuleCap is a gap, the cases of dead letters go without one.
	DeadLetter bool
	// Delay is the longest delay the case asks for. 0: none.
	Delay time.Duration
	// Batch is the BatchSize of a case that uses HandleBatch; else 1.
	Batch int
}

// Queue is what New made: a queue, the source that consumes it, and what the
// suite does to it from outside. Publish, Remaining and DeadLetters may be called
// while a consumer is open.
type Queue struct {
	// Source consumes the queue. The suite may open it again after it closed.
	Source settle.Source
	// DeadLetter is the value for Options.DeadLetter; empty if Spec asked for none.
	DeadLetter string

	// Publish puts messages into the queue, in order, as a [settle.Publisher]
	// does, also before Source was first opened and after Sever. The suite sets
	// Body alone, and tells messages apart by it: a short JSON string, but for
	// the case of [RuleBodies]. In the cases of [RuleHeaders], [RuleDeadLetterHeaders] and [RuleDeadSendBack] it sets
	// Headers, text values only, and CorrelationID, Type and ContentType; in that of [RuleExpires], Expires.
	Publish func(ctx context.Context, msgs ...settle.Message) error

	// Remaining counts what is still in the queue: waiting, delayed, or with a
	// consumer and unsettled. It must be exact once no consumer is open; the
	// suite asks again while it may lag. Nil, if the broker cannot tell: the
	// suite then sends a last message through the queue and looks at what comes before it.
	Remaining func(ctx context.Context) (int, error)

	// DeadLetters returns every dead letter of this queue so far, in any order;
	// a fixture that has to take them out keeps them. Nil needs gaps at the
	// rules that read dead letters.
	DeadLetters func(ctx context.Context) ([]DeadLetter, error)

	// Sever takes what is in work away from the consumer, as a broken connection
	// or an ended lease does, and returns when that is done. The broker delivers
	// it again. Nil needs gaps at the rules of severed sessions.
	Sever func(ctx context.Context) error

	// PublishAttempt publishes a message whose next delivery has the given
	// Attempt, 2 or more. Nil needs a gap at [RulePastCap].
	PublishAttempt func(ctx context.Context, attempt int, m settle.Message) error

	// Refuse has the server refuse one thing for the message with that body, which is in
	// the queue: to settle it by action, whatever way the source takes, or, if action is
	// 0, to hand it out. No other message is touched. It returns what ends that. It is called
	// before a consumer is open, and may be for several messages. Examples are a trigger on
	// the row and a dead-letter queue that is full. What nothing can refuse needs a gap:
	// [RuleRefusedAck], [RuleRefusedRetry], [RuleRefusedDeadLetter], [RuleRefusedReceive]; and
	// if none of the first three can, [RuleRefusedSettle].
	Refuse func(ctx context.Context, action settle.Action, body []byte) (end func(context.Context) error, err error)

	// Revoke has the server refuse the source as it is set up, while a consumer is open: a
	// right is taken away, or the table has another name. If a consumer would not notice,
	// Revoke severs it. It returns what makes it right again. Nil needs a gap at [RuleSetUp].
	Revoke func(ctx context.Context) (restore func(context.Context) error, err error)

	// Nowhere is a place that dead letters cannot be sent to, such as a queue that does not exist: the server refuses
	// each that goes there, and no other. Empty needs a gap at [RuleDeadRefused], if Source shows its dead letters: the rules of
	// dead letters and of depth hold for sources that implement deadletter.Source and settle.DepthSource.
	Nowhere string

	// Second consumes the same queue and shares nothing with Source, as another
	// process would. Nil needs a gap at [RuleTwoConsumers].
	Second settle.Source
}

// DeadLetter is one message as it was found at its dead letter.
type DeadLetter struct {
	Body    []byte
	Headers settle.Headers
	Attempt int    // of the delivery that failed; 0 if the broker does not carry it
	Cause   string // why; empty if the broker does not carry it
}
