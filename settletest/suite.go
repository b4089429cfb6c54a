package settletest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	defaultDeadline = 15 * time.Second
	defaultDelay    = 250 * time.Millisecond
)

// Run tests the fixture's source against every rule, each in a subtest named after the rule. It
// checks for leaked goroutines, so no other test may run concurrently unless [Fixture.Parallel] is
// set.
func Run(t *testing.T, f Fixture) {
	t.Helper()
	run(t, f, func(name string, fn func(testing.TB)) {
		t.Run(name, func(t *testing.T) { fn(t) })
	})
}

// run is Run by way of sub, which runs one subtest: the suite's own test has
// one that records failures.
func run(t testing.TB, f Fixture, sub func(name string, fn func(testing.TB))) {
	t.Helper()
	if !f.ready(t) {
		return
	}
	cases := cases()
	runRule := func(f Fixture, r Rule) {
		sub(string(r), func(t testing.TB) {
			if reason, ok := f.Gaps[r]; ok {
				t.Skipf("gap: %s: %s", r.Sentence(), reason)
			}
			try(t, f, r, cases[r])
		})
	}
	// Subtests start from goroutines instead of calling t.Parallel, so that the limit does not
	// depend on the -parallel flag and all of them have ended when Run returns.
	concurrent := f
	concurrent.Parallel = true
	var running sync.WaitGroup
	var serial []Rule
	slots := make(chan struct{}, max(f.Concurrency, 1))
	for _, r := range Rules() {
		if f.Concurrency <= 1 || slices.Contains(f.Serial, r) {
			serial = append(serial, r)
			continue
		}
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			runRule(concurrent, r)
		})
	}
	running.Wait()
	for _, r := range serial {
		runRule(f, r)
	}
	t.Log(f.summary())
}

// ready fills in the defaults and reports, with an error each, what is wrong
// with the fixture.
func (f *Fixture) ready(t testing.TB) bool {
	t.Helper()
	if f.Deadline == 0 {
		f.Deadline = defaultDeadline
	}
	if f.Delay == 0 {
		f.Delay = defaultDelay
	}
	ok := true
	refuse := func(format string, args ...any) {
		t.Helper()
		t.Errorf("settletest: "+format, args...)
		ok = false
	}
	if f.New == nil {
		refuse("Fixture.New is nil: set the function that makes a queue for a case")
	}
	if f.Deadline < 0 || f.Delay < 0 {
		refuse("Fixture.Deadline is %v and Fixture.Delay %v: use positive durations, or zero for the defaults", f.Deadline, f.Delay)
	}
	if f.Deadline > 0 && f.Deadline < 8*f.Delay {
		refuse("Fixture.Deadline is %v, too near to a Delay of %v: the cases wait for several delays; raise it to eight times Delay", f.Deadline, f.Delay)
	}
	for r, reason := range f.Gaps {
		switch {
		case r.Sentence() == "":
			refuse("Fixture.Gaps names the rule %q, which does not exist: use one of the Rule constants", r)
		case strings.TrimSpace(reason) == "":
			refuse("Fixture.Gaps has the rule %q without a reason: say why the broker cannot keep it", r)
		}
	}
	// A source that counts releases cannot restart for free. One that counts nothing can.
	countsNothing := f.gap(RuleAttempt) && f.gap(RuleCap)
	if f.gap(RuleReleaseFree) && !countsNothing && !f.gap(RuleRestarts) {
		f.Gaps = maps.Clone(f.Gaps)
		f.Gaps[RuleRestarts] = f.Gaps[RuleReleaseFree]
	}
	// A source without ActionSnooze gets a release instead, so older fixtures need no new gap.
	for _, r := range []Rule{RuleSnooze, RuleSnoozeRestart} {
		if f.gap(RuleRelease) && !f.gap(r) {
			f.Gaps = maps.Clone(f.Gaps)
			f.Gaps[r] = f.Gaps[RuleRelease]
		}
	}
	return ok
}

// gap reports whether the fixture says that the broker cannot keep r.
func (f *Fixture) gap(r Rule) bool {
	_, ok := f.Gaps[r]
	return ok
}

// summary lists the gaps, in the order of the rules.
func (f *Fixture) summary() string {
	var b strings.Builder
	fmt.Fprintf(&b, "settletest: %d of %d rules were run; %d gaps", len(rules)-len(f.Gaps), len(rules), len(f.Gaps))
	for _, r := range Rules() {
		if reason, ok := f.Gaps[r]; ok {
			fmt.Fprintf(&b, "\n\tgap %q (%s): %s", r, r.Sentence(), reason)
		}
	}
	return b.String()
}
