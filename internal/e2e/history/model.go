package history

import "time"

// Model states what the manual promises for one configuration.
type Model struct {
	MaxAttempts int
	MaxCrashes  int
	// OneStart means that a message with an attempt limit of 1 is dead-lettered after an interruption.
	OneStart bool
	// OneStartInDrain is the weaker promise of a source without leases: such a message is dead-lettered if
	// a drain cancels its handler, and never unless it has started.
	OneStartInDrain bool
	// UnawareProcesses is how many more processes a message can kill before its first crash is noticed.
	UnawareProcesses int
	// BadDeploy means that the only faults are repeated kills of every process. MaxCrashes may then
	// dead-letter healthy messages, but must not multiply them.
	BadDeploy bool
	// Capacity is the most messages that one process handles concurrently: workers times batch size.
	Capacity int
	// Broker means that a crash or an outage can duplicate a message, even after its settlement.
	Broker bool
	// DuplicatesRetries means that the server can deliver a retry twice without any fault.
	DuplicatesRetries bool
	// ResetsAttempts means that the attempt count can start again, for example when a consumer leaves.
	ResetsAttempts bool
	// StoresDelays means that a broker keeps every delay, so that no restart ends one early.
	StoresDelays bool
	// KeepsDrops means that the server moves dropped messages to the dead-letter queue.
	KeepsDrops bool
	// CrashCost selects the messages that lose an attempt when their process dies.
	CrashCost CrashCost
	// HandoverCosts means that a stop or a pause can take an attempt from a prefetched message, or its
	// position if it has spent attempts.
	HandoverCosts bool
	// OutageCost is the most attempts that one outage takes from a message.
	OutageCost int
	Order      Order
	// Lane means that one process never runs two messages with the same key concurrently.
	Lane    bool
	Effects Effects
	Unique  Unique
	// Fair means that a scope at its limit does not hold up the other scopes.
	Fair bool
	// UnknownGrace is how long a job of an unknown type is safe after its first refusal.
	UnknownGrace time.Duration
	// Timeout is the time limit of a handler whose job has none. With zero, it is not checked.
	Timeout time.Duration
	// Period is that of the messages with a PeriodKey.
	Period time.Duration
	// RunOnStart means that every process has the same schedule entry with RunOnStart.
	RunOnStart bool
	// CoveredOutage is the longest outage that a lease outlasts, which is half the lease. It is zero
	// without a lease, with HandleTx, and if the lease is so short that a loaded machine can lose it.
	CoveredOutage time.Duration
	// CoveredDelay is the time that each statement may take without a repeated job or a cancelled
	// handler. With zero, that is not checked.
	CoveredDelay time.Duration
	// SlowRecovery means that a message may wait longer than Starvation after a fault, as it does for
	// a default lease or session timeout.
	SlowRecovery bool
}

// CrashCost is a set of messages that lose an attempt in a crash.
type CrashCost int

// The values of CrashCost.
const (
	CrashIsFree       CrashCost = iota // none
	CrashCostsClaimed                  // those claimed for a worker
	CrashCostsAhead                    // those, and a row that is claimed ahead, at most once
	CrashCostsAll                      // all that the process has prefetched
)

// Order is the promised order of the messages with one key.
type Order int

// The values of Order. Each promises more than the one before.
const (
	Unordered     Order = iota
	ArrivalOrder        // first deliveries start in order while nothing disturbs the one process
	HandoverOrder       // also across graceful restarts and pauses
	FIFO                // always; on a broker, while there is no fault
)

// Effects selects how handlers write to a database.
type Effects int

// The values of Effects.
const (
	NoEffects    Effects = iota
	InboxEffects         // the write commits before the ack
	TxEffects            // the write commits with the ack
)

// Unique is the scope of the unique keys.
type Unique int

// The values of Unique.
const (
	NotUnique       Unique = iota
	UniqueUntilDone        // the default scope
	UniqueWhileWaiting
	UniqueForPeriod // a period longer than the test
	Debounce
)
