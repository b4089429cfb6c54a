package history

import (
	"fmt"
	"slices"
	"strings"
)

// Violation is one breach of a rule.
type Violation struct {
	Rule    string
	Problem string
	Events  []Event // the events that show it
}

// String formats the violation with one line per event.
func (v Violation) String() string {
	lines := []string{v.Rule + ": " + v.Problem}
	for _, e := range v.Events {
		lines = append(lines, "    "+e.String())
	}
	return strings.Join(lines, "\n")
}

// report receives a breach: the positions of its evidence, and a description.
type report func(evidence []int, format string, args ...any)

// rules are the checks, each named after the guarantee that it verifies.
var rules = []struct {
	name  string
	check func(*History, report)
}{
	{"only accepted messages run", checkAccepted},
	{"every message ends", checkEnds},
	{"a message ends once", checkEndsOnce},
	{"crashes do not multiply messages", checkMultiplication},
	{"an effect happens once", checkEffects},
	{"only failures spend attempts", checkAttempts},
	{"retries are bounded", checkBounded},
	{"an attempt limit of 1 allows one start", checkOneStart},
	{"a crashing message is dead-lettered alone", checkCrashes},
	{"a lost session is not a crash", checkLostSessions},
	{"no delivery is early", checkDelays},
	{"a message expires on time", checkExpiry},
	{"order holds", checkOrder},
	{"partition order holds", checkPartitionOrder},
	{"one job per key runs", checkExclusion},
	{"only duplicates are skipped", checkDuplicates},
	{"the last debounced value runs last", checkDebounce},
	{"the concurrency limit holds", checkConcurrency},
	{"the rate limit holds", checkRate},
	{"a pause holds", checkPause},
	{"no further job of a paused key starts", checkKeyPause},
	{"ready work is not starved", checkProgress},
	{"the record matches the runs", checkRecord},
	{"a stored step does not run again", checkSteps},
	{"a job batch finishes once, after its members", checkJobBatches},
	{"every workflow ends", checkFlowsEnd},
	{"a workflow repeats no finished step or child", checkFlowValues},
	{"the first signal wins", checkSignals},
	{"a cancellation reaches the descendants", checkFlowCancels},
	{"a resume revives a child at most once", checkRevivals},
	{"only its own failure or a crash dead-letters a workflow's job", checkFlowDeaths},
	{"an order is shipped or refunded, never both", checkOrders},
	{"a step keeps its attempt limit", checkStepLimits},
	{"signals and messages are received in turn", checkChatOrder},
	{"an accepted signal or message is received or dead-lettered", checkChatEnds},
	{"a job keeps its version", checkChatVersions},
	{"a deleted workflow leaves no data", checkErasures},
	{"one job per key and period is stored", checkPeriods},
	{"starts within a minute share one run", checkRunsAtStart},
	{"a job runs in its own queue", checkSecondQueue},
	{"the relay keeps the order of a key", checkRelayOrder},
	{"the copies of a scheduled run share an ID", checkRunIDs},
	{"a paused schedule publishes nothing", checkSchedulePauses},
	{"a handler gets its time limit", checkTimeLimits},
	{"concurrent migrations succeed", checkMigrations},
	{"an outage within the manual's limit repeats no finished job", checkOutages},
	{"a slow database repeats no finished job and cancels no handler", checkSlowness},
	{"the transactions of a lost host end", checkLostHosts},
}

// Bounds of a report. One defect often breaks a rule for many messages.
const (
	maxPerRule  = 3
	maxEvidence = 16
)

// Check applies every rule to a finished history, and returns the first violations of each.
func (h *History) Check() []Violation {
	var all []Violation
	for _, rule := range rules {
		found := 0
		rule.check(h, func(evidence []int, format string, args ...any) {
			if found++; found > maxPerRule {
				return
			}
			v := Violation{Rule: rule.name, Problem: fmt.Sprintf(format, args...)}
			evidence = slices.Compact(slices.Sorted(slices.Values(evidence)))
			evidence = slices.DeleteFunc(evidence, func(at int) bool { return at == never })
			for _, at := range evidence[max(0, len(evidence)-maxEvidence):] {
				v.Events = append(v.Events, h.Events[at])
			}
			all = append(all, v)
		})
	}
	return all
}

// story returns the events of m up to a position, with the faults in that time.
func (h *History) story(m *message, to int) []int {
	positions := m.eventsUntil(to)
	for _, f := range h.faults {
		if h.overlaps(f, m.published, to) {
			positions = append(positions, f.from)
		}
	}
	return positions
}

// eventsUntil returns the events of m up to a position.
func (m *message) eventsUntil(to int) []int {
	return slices.DeleteFunc(slices.Clone(m.events), func(at int) bool { return at > to })
}

// groupBy returns the items for each key except the empty one, in their order.
func groupBy[T any](items []T, key func(T) string) [][]T {
	var groups [][]T
	index := map[string]int{"": -1}
	for _, item := range items {
		k := key(item)
		if _, known := index[k]; !known {
			index[k] = len(groups)
			groups = append(groups, nil)
		}
		if i := index[k]; i >= 0 {
			groups[i] = append(groups[i], item)
		}
	}
	return groups
}
