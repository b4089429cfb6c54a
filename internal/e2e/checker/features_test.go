package checker

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// feature is one value of a dimension, under its name in the manual.
type feature string

const (
	onPostgres feature = "PostgreSQL"
	onMySQL    feature = "MySQL"
	onMariaDB  feature = "MariaDB"
	onSQLite   feature = "SQLite"
	onQuorum   feature = "RabbitMQ quorum queues"
	onClassic  feature = "RabbitMQ classic queues"
	onPulsar   feature = "Pulsar"
	onKafka    feature = "Kafka"

	lease        feature = "`Lease`"
	rowLock      feature = "`RowLock`"
	advisoryLock feature = "`AdvisoryLock`"

	delayInProcess feature = "delays in the process"
	waitQueue      feature = "`WaitQueue`"
	queuePerDelay  feature = "`WaitQueue.PerDelay`"
	noDelay        feature = "`NoDelay`"
	countedCopies  feature = "`CountedCopies`"
	ledger         feature = "delays in the ledger"
	retryTopic     feature = "`RetryTopic`"

	integerIDs feature = "integer ids"
	textIDs    feature = "text ids"
	brokerIDs  feature = "broker ids"

	fifo         feature = "`FIFO`"
	singleActive feature = "single active consumer"
	keyShared    feature = "`KeyShared`"
	orderByKey   feature = "`OrderByKey`"

	handleTx feature = "`HandleTx`"
	inboxTx  feature = "the inbox"
	batches  feature = "`HandleBatch`"

	uniqueUntilDone    feature = "`Unique`"
	uniqueWhileWaiting feature = "`UniqueWhileWaiting`"
	uniqueFor          feature = "`UniqueFor`"
	debounce           feature = "`Debounce`"

	concurrencyLimit feature = "a shared concurrency limit"
	rateLimit        feature = "a shared rate limit"
	noLimit          feature = "no limit"

	byQueue  feature = "a limit on the queue"
	byKey    feature = "a limit by key"
	byType   feature = "a limit by job type"
	byHeader feature = "a limit by header"
	noScope  feature = "no limit scope"

	priorities       feature = "priorities"
	claimAhead       feature = "`ClaimAhead`"
	lanes            feature = "`Lane`"
	typed            feature = "a job router"
	durableSteps     feature = "durable steps"
	jobRecord        feature = "the job record"
	jobBatches       feature = "job batches"
	severalWorkers   feature = "several workers"
	severalProcesses feature = "several processes"

	manyWorkers feature = "many workers" // in no dimension; see appRuns and splitClaims

	// These are in no dimension either; see runsOf.
	delayLevels      feature = "`DelayLevels`"
	durableDelays    feature = "`DurableDelays`"
	pulsarJobs       feature = "`Subscription.RetryTopic`"
	orderByPartition feature = "`OrderByPartition`"
	crashLimit       feature = "`MaxCrashes`"

	// These occur only in rabbitRuns and appRuns.
	useExisting feature = "`UseExisting`"
	badDeploy   feature = "a bad deploy"

	// These occur only in defaultRuns.
	ownDeadLetter feature = "the source's own dead-letter queue"
	longDelays    feature = "delays above the consumer timeout"
	singleAttempt feature = "an attempt limit of 1"
	shortJobs     feature = "backlogs of short jobs"

	// These occur only with appOn.
	inApp        feature = "the app"
	fair         feature = "`FairBy`"
	inProduction feature = "a table prefix and `Notify`" // as in docs/production.md

	// These occur only with appOn and in slowRuns.
	defaultTimes feature = "the default lease and session timeout"
	slowDatabase feature = "a slow database" // with the default pools and polls, or those of inProduction

	// These are in no dimension; see vanish_test.go.
	lostHosts       feature = "hosts that vanish"
	regularSchedule feature = "a regular schedule" // only with appOn, on a table

	// This occurs only in workflowRuns.
	workflows feature = "signals and child jobs"

	// This occurs only in TestHistory_WithLaggingReads.
	laggingReads feature = "a lagging standby"
)

// dimensions lists the choices of a configuration. The empty feature leaves a dimension off.
var dimensions = [][]feature{
	{onPostgres, onMySQL, onMariaDB, onSQLite, onQuorum, onClassic, onPulsar, onKafka},
	{lease, rowLock, advisoryLock, delayInProcess, waitQueue, queuePerDelay, noDelay, countedCopies, ledger, retryTopic},
	{integerIDs, textIDs, brokerIDs},
	{"", fifo, singleActive, keyShared, orderByKey},
	{"", handleTx, inboxTx, batches},
	{"", uniqueUntilDone, uniqueWhileWaiting, uniqueFor, debounce},
	{noLimit, concurrencyLimit, rateLimit},
	{noScope, byQueue, byKey, byType, byHeader},
	{"", priorities},
	{"", claimAhead},
	{"", lanes},
	{"", typed, durableSteps},
	{"", jobRecord, jobBatches},
	{"", severalWorkers},
	{"", severalProcesses},
}

var (
	tables   = []feature{onPostgres, onMySQL, onMariaDB, onSQLite}
	servers  = []feature{onPostgres, onMySQL, onMariaDB}
	brokers  = []feature{onQuorum, onClassic, onPulsar, onKafka}
	rabbitMQ = []feature{onQuorum, onClassic}
)

// availability lists the features by the backends that have them. Together with conflicts, it is the
// table "Which features combine" in docs/guarantees.md.
var availability = []struct {
	name               string
	backends, features []feature
}{
	{"all", dimensions[0], []feature{
		inboxTx, batches, typed, lanes, severalWorkers, severalProcesses, concurrencyLimit, rateLimit, byQueue, byKey, byType, byHeader,
		crashLimit,
	}},
	{"queue tables", tables, []feature{
		lease, rowLock, advisoryLock, fifo, priorities, claimAhead, handleTx, uniqueWhileWaiting, debounce, uniqueUntilDone, uniqueFor,
		integerIDs, textIDs, jobRecord, jobBatches, durableSteps,
	}},
	{"brokers", brokers, []feature{brokerIDs}},
	{"RabbitMQ, Pulsar", []feature{onQuorum, onClassic, onPulsar}, []feature{delayInProcess}},
	{"RabbitMQ", rabbitMQ, []feature{delayLevels, waitQueue, queuePerDelay, noDelay, singleActive}},
	{"Pulsar", []feature{onPulsar}, []feature{durableDelays, pulsarJobs, countedCopies, keyShared}},
	{"Kafka", []feature{onKafka}, []feature{ledger, retryTopic, orderByKey, orderByPartition}},
}

// conflicts lists the sets of features that cannot be used together.
var conflicts = [][]feature{
	{rowLock, onSQLite},
	{rowLock, fifo},
	{rowLock, claimAhead},
	{rowLock, uniqueWhileWaiting},
	{rowLock, debounce},
	{rowLock, batches, lanes},
	{advisoryLock, fifo},
	{advisoryLock, claimAhead},
	{advisoryLock, severalProcesses, onSQLite},
	{fifo, priorities},
	{handleTx, claimAhead, onSQLite},
	{handleTx, batches},
	{handleTx, inboxTx},
	{handleTx, severalWorkers, onSQLite},
	{batches, inboxTx},
	{batches, typed},
	{batches, durableSteps},
	{rowLock, jobRecord},
	{rowLock, jobBatches},
	{rowLock, durableSteps},
	{advisoryLock, jobRecord},
	{advisoryLock, jobBatches},
	{advisoryLock, durableSteps},
	{durableSteps, handleTx},
	{durableSteps, inboxTx},
	{retryTopic, orderByKey},
	{retryTopic, orderByPartition},
	{crashLimit, rowLock},
	{crashLimit, advisoryLock},
	{crashLimit, lanes},
	{crashLimit, singleActive},
}

// config has one feature of each dimension, in their order. While it is built, it can be shorter.
type config []feature

func (c config) has(features ...feature) bool {
	return slices.ContainsFunc(features, func(f feature) bool { return slices.Contains(c, f) })
}

// routed reports whether a job router runs the handlers.
func (c config) routed() bool { return c.has(typed, durableSteps) }

// recorded reports whether the queue table keeps the job record.
func (c config) recorded() bool { return c.has(jobRecord, jobBatches, durableSteps) }

func (c config) hasAll(features []feature) bool {
	return !slices.ContainsFunc(features, func(f feature) bool { return !c.has(f) })
}

// valid reports whether the features of c combine. c starts with its backend.
func (c config) valid() bool {
	for _, a := range availability {
		if c.has(a.features...) && !c.has(a.backends...) {
			return false
		}
	}
	// A limit and its scope come together.
	if c.has(noLimit) && c.has(byQueue, byKey, byType, byHeader) || c.has(noScope) && c.has(concurrencyLimit, rateLimit) {
		return false
	}
	// The manual states this conflict below its table.
	if c.has(crashLimit) && c.has(batches) && c.has(onKafka, keyShared) && !c.has(severalWorkers, orderByKey, orderByPartition) {
		return false
	}
	return !slices.ContainsFunc(conflicts, c.hasAll)
}

func (c config) String() string { return strings.ReplaceAll(join(c, ", "), "`", "") }

// join lists the features that the manual names.
func join(features []feature, separator string) string {
	var names []string
	for _, f := range features {
		if f != "" && f != brokerIDs && f != noLimit && f != noScope {
			names = append(names, string(f))
		}
	}
	return strings.Join(names, separator)
}

// manualRows returns the rows of the manual's table. Features without a conflict share a row.
func manualRows() (rows []string) {
	for _, a := range availability {
		var free []feature
		for _, f := range a.features {
			var excluded []string
			for _, conflict := range conflicts {
				if i := slices.Index(conflict, f); i >= 0 {
					excluded = append(excluded, join(slices.Delete(slices.Clone(conflict), i, i+1), " with "))
				}
			}
			if excluded == nil {
				free = append(free, f)
			} else {
				rows = append(rows, fmt.Sprintf("| %s | %s | %s |", f, a.name, strings.Join(excluded, "; ")))
			}
		}
		if names := join(free, ", "); names != "" {
			rows = append(rows, fmt.Sprintf("| %s | %s | |", names, a.name))
		}
	}
	return rows
}

func TestManual_ListsTheCheckedCombinations(t *testing.T) {
	services.Extended(t)
	page, err := os.ReadFile("../../../docs/guarantees.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Which features combine\n")
	_, table, _ := strings.Cut(section, "|---|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	want := strings.Join(manualRows(), "\n")
	assert.Equal(t, want, strings.TrimSpace(table), "replace the rows of the table with:\n%s", want)
}
