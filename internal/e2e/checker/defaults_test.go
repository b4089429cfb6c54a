package checker

// defaultRuns check what holds without a setting: a source finds its own dead-letter queue, a delay
// that is too long for one step neither ends early nor spends further attempts, and a queue whose attempt
// limit is 1 starts each message once.
var defaultRuns = []config{
	{onPostgres, lease, integerIDs, noLimit, noScope, severalWorkers, severalProcesses, ownDeadLetter},
	{onQuorum, delayInProcess, brokerIDs, noLimit, noScope, severalWorkers, severalProcesses, longDelays},
	{onClassic, delayInProcess, brokerIDs, noLimit, noScope, severalWorkers, severalProcesses, longDelays},
	{onPostgres, lease, integerIDs, noLimit, noScope, severalWorkers, severalProcesses, singleAttempt, crashLimit, batches},
	{onMySQL, lease, integerIDs, noLimit, noScope, severalWorkers, severalProcesses, singleAttempt, crashLimit, fifo},
	{onMariaDB, lease, integerIDs, noLimit, noScope, severalWorkers, severalProcesses, singleAttempt},
	{onSQLite, lease, integerIDs, concurrencyLimit, byKey, severalWorkers, singleAttempt, crashLimit, durableSteps},
}

// inRelease reports whether the last release knows every feature of c.
func (c config) inRelease() bool { return !c.has(ownDeadLetter, longDelays, singleAttempt) }
