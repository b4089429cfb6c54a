package checker

// defaultRuns check what holds without a setting: a source finds its own dead-letter queue, a delay
// that is too long for one step neither ends early nor spends further attempts, a queue whose attempt
// limit is 1 starts each message once, and claiming short jobs ahead changes no guarantee.
var defaultRuns = []config{
	{onPostgres, lease, integerIDs, noLimit, noScope, severalWorkers, severalProcesses, ownDeadLetter},
	{onQuorum, delayInProcess, brokerIDs, noLimit, noScope, severalWorkers, severalProcesses, longDelays},
	{onClassic, delayInProcess, brokerIDs, noLimit, noScope, severalWorkers, severalProcesses, longDelays},
	{onPostgres, lease, integerIDs, noLimit, noScope, severalWorkers, severalProcesses, singleAttempt, crashLimit, batches},
	{onMySQL, lease, integerIDs, noLimit, noScope, severalWorkers, severalProcesses, singleAttempt, crashLimit, fifo},
	{onMariaDB, lease, integerIDs, noLimit, noScope, severalWorkers, severalProcesses, singleAttempt},
	{onSQLite, lease, integerIDs, concurrencyLimit, byKey, severalWorkers, singleAttempt, crashLimit, durableSteps},
	appOn(onPostgres, noLimit, shortJobs, inProduction, fair),
	appOn(onMySQL, noLimit, shortJobs, uniqueWhileWaiting),
	appOn(onMariaDB, noLimit, shortJobs),
}
