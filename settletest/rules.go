package settletest

// Rule names one requirement of the contract. It is also the name of its subtest, so `go test -run
// TestContract/cap$` runs a single rule.
type Rule string

// The rules. [Rule.Sentence] describes each one.
const (
	RuleAck               Rule = "ack"
	RuleDrop              Rule = "drop"
	RuleRetry             Rule = "retry"
	RuleNoOutcome         Rule = "no-outcome"
	RuleBodies            Rule = "bodies"
	RuleHeaders           Rule = "headers"
	RuleDeadLetter        Rule = "dead-letter"
	RuleDeadLetterHeaders Rule = "dead-letter-headers"
	RuleDeadLetterNowhere Rule = "dead-letter-nowhere"
	RuleAttempt           Rule = "attempt"
	RuleFinal             Rule = "final"
	RuleCap               Rule = "cap"
	RuleCapOne            Rule = "cap-one"
	RulePastCap           Rule = "past-cap"
	RuleCapNowhere        Rule = "cap-nowhere"
	RuleRefuse            Rule = "refuse"
	RuleDelay             Rule = "delay"
	RuleDelayCap          Rule = "delay-cap"
	RuleDelayTooLong      Rule = "delay-too-long"
	RuleSnooze            Rule = "snooze"
	RuleSnoozeCount       Rule = "snooze-count"
	RuleSnoozeRestart     Rule = "snooze-restart"
	RuleExpires           Rule = "expires"
	RulePublisher         Rule = "publisher"
	RuleBatch             Rule = "batch"
	RuleBatchLength       Rule = "batch-length"
	RuleBatchPanic        Rule = "batch-panic"
	RulePanic             Rule = "panic"
	RuleGoexit            Rule = "goexit"
	RuleTimeout           Rule = "timeout"
	RuleOneSettlement     Rule = "one-settlement"
	RuleTwoConsumers      Rule = "two-consumers"
	RuleWorkers           Rule = "workers"
	RulePrefetch          Rule = "prefetch"
	RuleSlowHandler       Rule = "slow-handler"
	RuleLease             Rule = "lease"
	RuleLanes             Rule = "lanes"
	RuleDrainInFlight     Rule = "drain-in-flight"
	RuleDrainUnstarted    Rule = "drain-unstarted"
	RuleDrainHolds        Rule = "drain-holds"
	RuleDrainOverstay     Rule = "drain-overstay"
	RulePause             Rule = "pause"
	RulePauseSever        Rule = "pause-sever"
	RuleRestarts          Rule = "restarts"
	RuleHandover          Rule = "handover"
	RuleRunOnce           Rule = "run-once"
	RuleShutdownTwice     Rule = "shutdown-twice"
	RuleSever             Rule = "sever"
	RuleSeverContext      Rule = "sever-context"
	RuleSeverAttempt      Rule = "sever-attempt"
	RuleReopen            Rule = "reopen"
	RuleCrashes           Rule = "crashes"
	RuleRefusedAck        Rule = "refused-ack"
	RuleRefusedRetry      Rule = "refused-retry"
	RuleRefusedDeadLetter Rule = "refused-dead-letter"
	RuleRefusedReceive    Rule = "refused-receive"
	RuleRefusedSettle     Rule = "refused-settle"
	RuleCause             Rule = "cause"
	RuleSetUp             Rule = "set-up"
	RuleOpenEnds          Rule = "open-ends"
	RuleReceiveEnds       Rule = "receive-ends"
	RuleReceiveRoom       Rule = "receive-room"
	RuleReceiveNone       Rule = "receive-none"
	RuleSettleEach        Rule = "settle-each"
	RuleSettleAgain       Rule = "settle-again"
	RuleSettleClosed      Rule = "settle-closed"
	RuleSettleForeign     Rule = "settle-foreign"
	RuleRelease           Rule = "release"
	RuleReleaseFree       Rule = "release-free"
	RuleStop              Rule = "stop"
	RuleClose             Rule = "close"
	RuleOutOfOrder        Rule = "out-of-order"
	RuleDeadList          Rule = "dead-list"
	RuleDeadFilter        Rule = "dead-filter"
	RuleDeadRedrive       Rule = "dead-send-back"
	RuleDeadAgain         Rule = "dead-again"
	RuleDeadStopped       Rule = "dead-stopped"
	RuleDeadRefused       Rule = "dead-refused"
	RuleDepth             Rule = "depth"
	RuleGoroutines        Rule = "goroutines"
)

// Rules returns every rule, in the order the suite runs them.
func Rules() []Rule {
	all := make([]Rule, len(rules))
	for i, r := range rules {
		all[i] = r.rule
	}
	return all
}

// Sentence describes the rule. It returns an empty string for an unknown rule.
func (r Rule) Sentence() string {
	for _, known := range rules {
		if known.rule == r {
			return known.sentence
		}
	}
	return ""
}

var rules = []struct {
	rule     Rule
	sentence string
}{
	{RuleAck, "an acknowledged message is removed and never redelivered"},
	{RuleDrop, "a dropped message is removed and never redelivered"},
	{RuleRetry, "a retried message is redelivered with the same body and ID, and no other message is"},
	{RuleNoOutcome, "a zero Outcome is a failure: the message is redelivered with ErrNoOutcome as the cause"},
	{RuleBodies, "any body, including an empty one, is unchanged in every delivery and in the dead letter"},
	{RuleHeaders, "every delivery has the published headers, correlation ID, type and content type"},
	{RuleDeadLetter, "a dead-lettered message reaches the dead-letter queue immediately, exactly once and with its body"},
	{RuleDeadLetterHeaders, "a dead letter keeps the headers of its message"},
	{RuleDeadLetterNowhere, "without a dead-letter queue, a dead-lettered message stays in its queue and is reported, unless NoDeadLetter drops it"},
	{RuleAttempt, "the attempt is 1 on the first delivery and one more after each failure"},
	{RuleFinal, "Final is set exactly when a failure of this attempt dead-letters the message"},
	{RuleCap, "with MaxAttempts n a message that always fails is handled n times, the first delivery counted, and is then dead-lettered"},
	{RuleCapOne, "with MaxAttempts 1 the first failure dead-letters the message"},
	{RulePastCap, "a message that arrives past the attempt limit is dead-lettered without being handled"},
	{RuleCapNowhere, "MaxAttempts without a dead-letter queue is rejected with a ConfigError, and with NoDeadLetter drops the message at the limit"},
	{RuleRefuse, "Open rejects a MaxAttempts that the source cannot enforce, with a ConfigError that names the setting"},
	{RuleDelay, "a message retried after d is redelivered as its next attempt, and not before d"},
	{RuleDelayCap, "a delayed retry at the attempt limit dead-letters the message without waiting"},
	{RuleDelayTooLong, "a source without delays redelivers immediately, with a NoticeDelayTooLong, and one with a LongestDelay stores Verdict.Due"},
	{RuleSnooze, "a message snoozed for d is redelivered unchanged with the same attempt, not before d, and is never dead-lettered for it"},
	{RuleSnoozeCount, "a source with Traits.Snoozes counts each snooze in Delivery.Snoozes, keeps the count across retries, and does not count a deferral"},
	{RuleSnoozeRestart, "a snooze spends no attempt across a restart, and its delay survives wherever that of a RetryAfter does"},
	{RuleExpires, "an expired message reaches no handler, even as a retry; a dead letter does not expire"},
	{RulePublisher, "a publisher applies Message.Delay and Message.Unique or rejects them with a permanent error, and never ignores them"},
	{RuleBatch, "each delivery of a batch gets its own outcome"},
	{RuleBatchLength, "a batch handler that returns the wrong number of outcomes has failed for the whole batch"},
	{RuleBatchPanic, "a batch handler that panics has failed for the whole batch"},
	{RulePanic, "a panic is a failure: the message is redelivered, and other messages continue"},
	{RuleGoexit, "runtime.Goexit in a handler is a failure: the message is redelivered, and other messages continue"},
	{RuleTimeout, "a handler's context ends at Options.Timeout with ErrTimeout, and its outcome still counts"},
	{RuleOneSettlement, "with concurrent workers, mixed outcomes and a drain, each message is settled exactly once and none is lost"},
	{RuleTwoConsumers, "two processes that consume one queue settle each message exactly once, and lose none"},
	{RuleWorkers, "handlers run concurrently, up to Options.Workers"},
	{RulePrefetch, "at most Options.Prefetch deliveries are in flight"},
	{RuleSlowHandler, "a slow handler does not hold up the others"},
	{RuleLease, "a handler that outlasts the lease keeps its delivery, also during a drain, and no other handler gets the message"},
	{RuleLanes, "the deliveries of one lane are handled one at a time and in order, while other lanes continue"},
	{RuleDrainInFlight, "at shutdown a running handler finishes and its outcome is applied"},
	{RuleDrainUnstarted, "at shutdown prefetched messages are released to the queue"},
	{RuleDrainHolds, "at shutdown a message that waits for its delay is kept and redelivered as its next attempt"},
	{RuleDrainOverstay, "a handler that exceeds the drain timeout has its context cancelled, its message is redelivered, and Run returns a DrainError"},
	{RulePause, "a pause lets running handlers finish and releases prefetched messages without spending an attempt; Resume continues, even while a handler still runs"},
	{RulePauseSever, "a pause waits for the handlers of a lost session too, and lasts until Resume"},
	{RuleRestarts, "25 graceful restarts under a backlog with MaxAttempts 1 lose no message, dead-letter none and spend no attempt"},
	{RuleHandover, "on a queue that promises order, a consumer that stops or pauses hands over to the next in order, and their handlers never overlap"},
	{RuleRunOnce, "Run returns ErrRunning when the runtime runs or has run"},
	{RuleShutdownTwice, "Shutdown ends Run and may be called again"},
	{RuleSever, "a delivery whose session or lease is lost settles with ErrSessionLost or ErrLeaseLost, and the message is redelivered"},
	{RuleSeverContext, "the context of a handler whose session or lease is lost ends with that cause"},
	{RuleSeverAttempt, "the attempt does not decrease when a session is lost"},
	{RuleReopen, "after a lost session the consumer recovers and handles both queued and new messages"},
	{RuleCrashes, "a source with Traits.StoreCrashes keeps a crash count across lost sessions and releases, spends no attempt on a crash, and resets the count after a retry"},
	{RuleRefusedAck, "a message whose ack is rejected is reported with the reason, blocks no other, is neither looped nor dead-lettered, and is acknowledged once the server allows it"},
	{RuleRefusedRetry, "a message whose retry is rejected is reported with the reason, blocks no other, does not loop, survives the end of its session, and is retried once the server allows it"},
	{RuleRefusedDeadLetter, "a message whose dead letter is rejected is reported with the reason, blocks no other, does not loop, survives the end of its session, and is dead-lettered once the server allows it"},
	{RuleRefusedReceive, "a message that the server does not deliver is reported with the reason, blocks no other, and arrives once the server allows it"},
	{RuleRefusedSettle, "a rejected settlement returns a RefusedError whose reason is the same for every message, and the rest of the batch is settled"},
	{RuleCause, "a cause of any length and any characters settles, and the dead letter has the beginning of it"},
	{RuleSetUp, "a source whose configuration is rejected after a successful start has the state refused with a fix, and recovers once the server accepts it"},
	{RuleOpenEnds, "Open returns promptly when its context has ended, and leaves nothing behind"},
	{RuleReceiveEnds, "Receive returns promptly when its context ends, and loses no message"},
	{RuleReceiveRoom, "Receive returns at least one delivery and no more than the buffer takes, until its context ends or Stop is called"},
	{RuleReceiveNone, "a source whose Receive can fail without ending the session sends NoticeReceiving after an empty poll"},
	{RuleSettleEach, "Settle applies each verdict of a mixed batch and sets every error"},
	{RuleSettleAgain, "settling a delivery a second time fails with ErrLeaseLost or ErrSessionLost and settles nothing"},
	{RuleSettleClosed, "settling after Close fails with ErrLeaseLost or ErrSessionLost and settles nothing"},
	{RuleSettleForeign, "a delivery of another session settles nothing and fails with ErrLeaseLost or ErrSessionLost"},
	{RuleRelease, "a released delivery is redelivered immediately"},
	{RuleReleaseFree, "releasing an unhandled delivery, directly or in a drain, spends no attempt"},
	{RuleStop, "Stop ends receiving, releases messages that Receive never returned, and lets deliveries in flight settle"},
	{RuleClose, "Close returns, and unsettled messages go back to the broker"},
	{RuleOutOfOrder, "an unsettled message is redelivered after Close or a lost session, even if later messages were acknowledged"},
	{RuleDeadList, "dead letters are listed in pages, each once, oldest or newest first, and listing changes nothing"},
	{RuleDeadFilter, "dead letters are redriven or deleted by ID, cause, age and origin, and the others are unchanged"},
	{RuleDeadRedrive, "a redriven message arrives once in its source queue as a first attempt, with its published fields and without dead-letter headers"},
	{RuleDeadAgain, "a message that is dead-lettered again during a redrive is not redriven twice"},
	{RuleDeadStopped, "an interrupted redrive loses nothing and continues when it is called again"},
	{RuleDeadRefused, "a dead letter whose redrive is rejected stays, with the reason, and the others are redriven"},
	{RuleDepth, "each reported depth value is correct, and unknown values are nil"},
	{RuleGoroutines, "no goroutine is leaked"},
}
