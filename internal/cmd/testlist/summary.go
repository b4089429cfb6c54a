package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/testkit/services"
)

// slowest is the number of tests in the list of the slowest. Tests that take less than a second are
// never listed. Neither are tests with subtests: their time can include the wait for a parallel slot.
const slowest = 3

// finish prints the summary, and reports whether the run has no problem other than failed tests.
func (r *report) finish() bool {
	// If go test was interrupted, some packages have not ended.
	for t := range r.printed {
		r.flush(t)
	}
	for pkg := range r.packages {
		r.endPackage(pkg)
	}
	r.printSkips()
	r.printSlowest()
	r.printWarnings()
	if r.timesFile != "" {
		fmt.Fprintf(r.out, "times and skip reasons: %s\n", r.timesFile)
	}
	counts := make(map[string]int) // of top-level tests
	for _, t := range r.results {
		if t.name != "" && !strings.Contains(t.name, "/") {
			counts[t.action]++
		}
		if t.action == "fail" && !t.parent {
			fmt.Fprintln(r.out, strings.TrimSpace("FAIL: "+t.pkg+" "+t.name))
		}
		if server, ok := services.Wanted(t.reason); ok && services.Required(server) {
			r.problems = append(r.problems, fmt.Sprintf("%s %s was skipped for a server that SETTLE_REQUIRE_SERVICES requires", t.pkg, t.name))
		}
	}
	for _, problem := range r.problems {
		fmt.Fprintln(r.out, "FAIL:", problem)
	}
	fmt.Fprintf(r.out, "%d passed, %d failed, %d skipped\n", counts["pass"], counts["fail"], counts["skip"])
	return len(r.problems) == 0
}

// printSkips counts the skipped tests and subtests by their cause.
func (r *report) printSkips() {
	counts := make(map[string]int)
	for _, t := range r.results {
		switch server, noServer := services.Wanted(t.reason); {
		case t.reason == "":
		case noServer:
			counts[t.reason[strings.Index(t.reason, "no service "+string(server)):]]++
		case strings.Contains(t.reason, " is an external server "):
			_, reason, _ := strings.Cut(t.reason, "services: ")
			counts[reason]++
		case strings.Contains(t.reason, "runs in make test-all"):
			counts["runs in make test-all"]++
		case strings.Contains(t.reason, "runs in make check"):
			counts["runs in make check"]++
		default:
			counts["other reasons, such as a rule that does not apply to a backend"]++
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(r.out, "skipped %d: %s\n", counts[reason], reason)
	}
}

func (r *report) printSlowest() {
	slow := slices.DeleteFunc(slices.Clone(r.results), func(t result) bool { return t.name == "" || t.parent || t.seconds < 1 })
	slices.SortStableFunc(slow, func(a, b result) int { return cmp.Compare(b.seconds, a.seconds) })
	for _, t := range slow[:min(slowest, len(slow))] {
		fmt.Fprintf(r.out, "slow: %6.1fs %s %s\n", t.seconds, t.pkg, t.name)
	}
}

// printWarnings prints the first warning about each server. Usually every package has the same one.
func (r *report) printWarnings() {
	for _, server := range slices.Sorted(maps.Keys(r.warnings)) {
		messages := r.warnings[server]
		fmt.Fprintf(r.out, "warning: %s: %s (1 of %d)\n", server, messages[0], len(messages))
	}
}
