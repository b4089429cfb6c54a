package checker

// defaultRuns check what holds without a setting: a source finds its own dead-letter queue, and a delay
// that is too long for one step neither ends early nor spends further attempts.
var defaultRuns = []config{
	{onPostgres, lease, integerIDs, noLimit, noScope, severalWorkers, severalProcesses, ownDeadLetter},
	{onQuorum, delayInProcess, brokerIDs, noLimit, noScope, severalWorkers, severalProcesses, longDelays},
	{onClassic, delayInProcess, brokerIDs, noLimit, noScope, severalWorkers, severalProcesses, longDelays},
}

// inRelease reports whether the last release knows every feature of c.
func (c config) inRelease() bool { return !c.has(ownDeadLetter, longDelays) }
