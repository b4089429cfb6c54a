package settletest

// Rule is one thing that every source keeps, by its name. The name is that of
// the rule's subtest, so `go test -run TestContract/cap$` runs one.
type Rule string

// The rules. Those that a broker cannot keep stand in Fixture.Gaps.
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
	RuleExpires           Rule = "expires"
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
	RuleDeadList          Rule = "dead-list"
	RuleDeadFilter        Rule = "dead-filter"
	RuleDeadSendBack      Rule = "dead-send-back"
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

// Sentence returns the rule in words; empty for a rule that does not exist.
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
	{RuleAck, "a message that was acknowledged is gone and never comes again"},
	{RuleDrop, "a message that was dropped is gone and never comes again"},
	{RuleRetry, "a message that is to be retried comes again with the same body and ID, and nothing else does"},
	{RuleNoOutcome, "a handler that decides nothing has failed: the message comes again, with ErrNoOutcome as the cause"},
	{RuleBodies, "a body of any bytes, also of none, arrives as it was published, every time the message comes and at the dead letter"},
	{RuleHeaders, "a delivery has the headers, correlation ID, type and content type that were published, every time it comes"},
	{RuleDeadLetter, "a dead-lettered message goes to its dead letter at once, whatever its attempt, exactly once and with its body"},
	{RuleDeadLetterHeaders, "a dead letter keeps the headers of its message"},
	{RuleDeadLetterNowhere, "without a dead letter, dead-lettering a message drops it"},
	{RuleAttempt, "the attempt is 1 on the first delivery and one more after each failure"},
	{RuleFinal, "Final says that a failure of this attempt dead-letters the message, and only then"},
	{RuleCap, "with MaxAttempts n a message that always fails is handled n times, the first delivery counted, and is then dead-lettered"},
	{RuleCapOne, "with MaxAttempts 1 the first failure dead-letters the message"},
	{RulePastCap, "a message that is past its cap when it arrives is dead-lettered without its handler"},
	{RuleCapNowhere, "a cap without a dead letter is refused with a ConfigError, or the message is dropped at the cap"},
	{RuleRefuse, "a cap that the source cannot keep is refused at Open with a ConfigError that names the setting"},
	{RuleDelay, "a message that is to be retried after d does not come before d, and comes as its next attempt"},
	{RuleDelayCap, "a delayed retry at the cap dead-letters the message without the wait"},
	{RuleDelayTooLong, "a delay that the place cannot wait is told as NoticeDelayTooLong, and the message comes again at once"},
	{RuleExpires, "a message that has expired reaches no handler, nor does a retry of it; a dead letter does not expire"},
	{RuleBatch, "each delivery of a batch gets its own outcome"},
	{RuleBatchLength, "a batch handler that returns the wrong number of outcomes has failed for the whole batch"},
	{RuleBatchPanic, "a batch handler that panics has failed for the whole batch"},
	{RulePanic, "a handler that panics has failed: the message comes again, and the others go on"},
	{RuleGoexit, "a handler that ends its goroutine has failed: the message comes again, and the others go on"},
	{RuleTimeout, "a handler's context ends at Options.Timeout with ErrTimeout, and its outcome still counts"},
	{RuleOneSettlement, "whatever workers, outcomes and a drain do at the same time, each message is settled exactly once and none is lost"},
	{RuleTwoConsumers, "two processes that consume one queue settle each message exactly once, and lose none"},
	{RuleWorkers, "handlers run side by side, and never more of them than Options.Workers"},
	{RulePrefetch, "no more than Options.Prefetch deliveries are in work at once"},
	{RuleSlowHandler, "a slow handler does not hold up the others"},
	{RuleLanes, "the deliveries of one lane are handled one at a time and in order; other lanes go on beside it"},
	{RuleDrainInFlight, "at the end a handler under way finishes and its outcome is made true"},
	{RuleDrainUnstarted, "at the end what no handler has started goes back to the queue"},
	{RuleDrainHolds, "at the end a message that waits for its delay is not lost, and it comes again as its next attempt"},
	{RuleDrainOverstay, "a handler that overstays the drain is told so by its context; its message comes again and Run returns a DrainError"},
	{RulePause, "a pause lets finish what runs and gives the rest back, at no cost and to whoever consumes; at Resume work goes on, also beside a handler that still runs"},
	{RulePauseSever, "a pause waits for the handlers of a lost session too, and lasts until Resume"},
	{RuleRestarts, "25 graceful restarts under a backlog with MaxAttempts 1 lose no message, dead-letter none and spend no attempt"},
	{RuleHandover, "on a queue that promises order, a consumer that stops or pauses hands over to the next in order, and their handlers never overlap"},
	{RuleRunOnce, "Run returns ErrRunning when the runtime runs or has run"},
	{RuleShutdownTwice, "Shutdown ends Run and may be called again"},
	{RuleSever, "a delivery whose session or lease is lost settles with ErrSessionLost or ErrLeaseLost, and the message comes again"},
	{RuleSeverContext, "the context of a handler whose session or lease is lost ends with that cause"},
	{RuleSeverAttempt, "the attempt does not go back when a session is lost"},
	{RuleReopen, "after a lost session work goes on by itself: what was in the queue and what is published later is handled"},
	{RuleRefusedAck, "a message whose ack the server refuses is in nobody's way and is named with the reason; it does not turn, is no dead letter, and ends once the server takes its ack"},
	{RuleRefusedRetry, "a message whose retry the server refuses is in nobody's way and is named with the reason; it does not turn, and is retried once the server takes that"},
	{RuleRefusedDeadLetter, "a message whose dead letter the server refuses is in nobody's way and is named with the reason; it does not turn, and is dead-lettered once the server takes that"},
	{RuleRefusedReceive, "a message that the server does not hand out is in nobody's way and is named with the reason, and comes once the server hands it out"},
	{RuleRefusedSettle, "a settlement that the server refuses returns a RefusedError whose reason is the same for every message, and the others of the call are settled"},
	{RuleCause, "a cause of any length and any characters settles, and the dead letter has the beginning of it"},
	{RuleSetUp, "a source that the server refuses as it is set up, after a good start, has the state refused with the remedy, and work goes on by itself once the server takes it"},
	{RuleOpenEnds, "Open returns promptly when its context has ended, and leaves nothing behind"},
	{RuleReceiveEnds, "Receive returns promptly when its context ends, and loses nothing by that"},
	{RuleReceiveRoom, "Receive returns at least one delivery and no more than the buffer takes, until its context ends or Stop is called"},
	{RuleReceiveNone, "a source whose Receive may fail while its session lives tells NoticeReceiving when it has looked and there was nothing"},
	{RuleSettleEach, "Settle sets the error of every settlement and makes each verdict true, mixed as they come"},
	{RuleSettleAgain, "settling a delivery a second time fails with ErrLeaseLost or ErrSessionLost and settles nothing"},
	{RuleSettleClosed, "settling after Close fails with ErrLeaseLost or ErrSessionLost and settles nothing"},
	{RuleSettleForeign, "a delivery of another session settles nothing and fails with ErrLeaseLost or ErrSessionLost"},
	{RuleRelease, "a released delivery comes again at once"},
	{RuleReleaseFree, "a delivery that goes back without its handler, released or at the end of a drain, costs no attempt"},
	{RuleStop, "Stop ends intake, gives back what was never received and lets deliveries in work settle"},
	{RuleClose, "Close returns, and what was unsettled is the broker's again"},
	{RuleDeadList, "dead letters are listed in pages, each once, in the order they died or the other way round, and looking changes nothing"},
	{RuleDeadFilter, "dead letters are sent back or deleted by ID, cause, age and origin, and the others stay as they are"},
	{RuleDeadSendBack, "a dead letter that is sent back comes once, where it came from, as a first attempt, with its ID, key, headers and the rest of what was published, and no header that tells of its death"},
	{RuleDeadAgain, "what dies again while dead letters are sent back is not sent back twice"},
	{RuleDeadStopped, "sending back that is stopped in the middle loses nothing, and goes on when it is called again"},
	{RuleDeadRefused, "a dead letter that the server does not take back stays with its reason, and the others go"},
	{RuleDepth, "what the server tells of a queue's depth is so, and what it does not tell is nil"},
	{RuleGoroutines, "no goroutine is left behind"},
}
