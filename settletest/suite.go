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
	defaultLease    = 2 * time.Second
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

// run implements Run. sub starts one subtest; the suite's own tests pass one that records failures.
func run(t testing.TB, f Fixture, sub func(name string, fn func(testing.TB))) {
	t.Helper()
	if !f.validate(t) {
		return
	}
	cases := cases()
	runRule := func(f Fixture, r Rule) {
		sub(string(r), func(t testing.TB) {
			if reason, ok := f.Gaps[r]; ok {
				t.Skipf("gap: %s: %s", r.Sentence(), reason)
			}
			runCase(t, f, r, cases[r])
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

// validate applies the defaults and reports each invalid setting as a test error.
func (f *Fixture) validate(t testing.TB) bool {
	t.Helper()
	if f.Deadline == 0 {
		f.Deadline = defaultDeadline
	}
	if f.Delay == 0 {
		f.Delay = defaultDelay
	}
	ok := true
	invalid := func(format string, args ...any) {
		t.Helper()
		t.Errorf("settletest: "+format, args...)
		ok = false
	}
	if f.New == nil {
		invalid("Fixture.New is nil: set the function that makes a queue for a case")
	}
	if f.Deadline < 0 || f.Delay < 0 {
		invalid("Fixture.Deadline is %v and Fixture.Delay %v: use positive durations, or zero for the defaults", f.Deadline, f.Delay)
	}
	if f.Lease < 0 {
		invalid("Fixture.Lease is %v: use a positive duration, or zero for the default", f.Lease)
	}
	if f.Deadline > 0 && f.Deadline < 8*f.Delay {
		invalid("Fixture.Deadline is %v, too near to a Delay of %v: the cases wait for several delays; raise it to eight times Delay", f.Deadline, f.Delay)
	}
	for r, reason := range f.Gaps {
		switch {
		case r.Sentence() == "":
			invalid("Fixture.Gaps names the rule %q, which does not exist: use one of the Rule constants", r)
		case strings.TrimSpace(reason) == "":
			invalid("Fixture.Gaps has the rule %q without a reason: say why the broker cannot keep it", r)
		}
	}
	// A source that counts releases cannot restart for free. One that counts nothing can.
	countsNothing := f.hasGap(RuleAttempt) && f.hasGap(RuleCap)
	if f.hasGap(RuleReleaseFree) && !countsNothing && !f.hasGap(RuleRestarts) {
		f.Gaps = maps.Clone(f.Gaps)
		f.Gaps[RuleRestarts] = f.Gaps[RuleReleaseFree]
	}
	return ok
}

// hasGap reports whether the fixture lists r as unsupported.
func (f *Fixture) hasGap(r Rule) bool {
	_, ok := f.Gaps[r]
	return ok
}

// summary lists the gaps in rule order.
func (f *Fixture) summary() string {
	var b strings.Builder
	fmt.Fprintf(&b, "settletest: %d of %d rules were run; %d gaps", len(rules)-len(f.Gaps), len(rules), len(f.Gaps))
	for _, r := range Rules() {
		if reason, ok := f.Gaps[r]; ok {
			fmt.Fprintf(&b, "\n\tgap %q (%s): %s", r, r.Sentence(), reason)
		}
	}
	if f.Lease == 0 && !f.hasGap(RuleLease) {
		fmt.Fprintf(&b, "\n\tFixture.Lease is not set, so the rule %q tests only leases of up to %v", RuleLease, defaultLease)
	}
	return b.String()
}
