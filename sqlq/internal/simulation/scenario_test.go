package simulation

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/testkit/fakeclock"
)

const (
	workers     = 3 // of each process
	maxAttempts = 3
	// firstRenewal is when a default lease is first renewed, counted from its claim.
	firstRenewal = 12 * time.Second
)

// A form is a claim form, with the table that it uses.
type form string

const (
	lease        form = "Lease" // the app's default table
	customRenew  form = "Lease with Statements.Renew"
	rowLock      form = "RowLock"
	advisoryLock form = "AdvisoryLock"
)

// A scenario is everything that a seed chooses. Its times count from the start of the simulation.
type scenario struct {
	form     form
	handleTx bool
	steps    bool
	jobs     []jobPlan
	fault    fault
	starts   [2]time.Duration // when each process starts; the earlier one claims the long jobs
	cancel   time.Duration    // when job 0 is cancelled, or 0
	shutdown time.Duration    // when process 0 shuts down, or 0
	notify   bool             // all processes set Options.Notify
	idle     bool             // jobs arrive while the apps run, and after an idle period
}

// A jobPlan describes a job.
type jobPlan struct {
	delay    time.Duration
	length   time.Duration // of one run
	failures int           // the attempts up to this number fail

	arrival   time.Duration // when the job is enqueued, or 0 for before the apps start
	afterIdle bool          // arrival counts from the end of the idle period
	inTx      time.Duration // how long the transaction that enqueues it stays open, or 0 for none
}

// arrives reports whether the job is enqueued while the apps run.
func (j jobPlan) arrives() bool { return j.arrival > 0 }

func newScenario(seed uint64) scenario {
	r := rand.New(rand.NewPCG(seed, 0))
	var s scenario
	s.form = oneOf(r, lease, lease, customRenew, rowLock, advisoryLock)
	s.handleTx = oneOf(r, false, true)
	s.steps = s.form == lease && oneOf(r, false, true, true) && !s.handleTx
	s.jobs = []jobPlan{
		{length: between(r, 5*time.Second, 40*time.Second)},
		{length: between(r, 16*time.Second, 40*time.Second)},
		{length: between(r, 0, 3*time.Second), failures: maxAttempts},
	}
	for range 1 + r.IntN(3) {
		s.jobs = append(s.jobs, jobPlan{
			delay:    between(r, 0, 15*time.Second),
			length:   between(r, 0, 8*time.Second),
			failures: r.IntN(2),
		})
	}
	s.fault = newFault(r, oneOf(r, s.jobs...))
	s.cancel = oneOf(r, 0, between(r, time.Second, 20*time.Second))
	s.shutdown = oneOf(r, 0, between(r, time.Second, 20*time.Second))
	s.starts = oneOf(r, [2]time.Duration{0, 0}, [2]time.Duration{0, time.Millisecond}, [2]time.Duration{time.Millisecond, 0})
	if seed%7 == 3 {
		s.fault = slowFault(r, s.fault)
	}
	if seed >= firstIdleSeed {
		s.addIdleChoices(rand.New(rand.NewPCG(seed, 1)))
	}
	return s
}

// slowFault makes the server slow from the start of f, for up to two leases.
func slowFault(r *rand.Rand, f fault) fault {
	f.Kind = fakeclock.Slow
	f.Until = f.From + between(r, 10*time.Second, time.Minute)
	f.Slowness = oneOf(r,
		&fakeclock.Slowness{Delay: slowStatement},
		&fakeclock.Slowness{Delay: between(r, 0, slowStatement)},
		&fakeclock.Slowness{PerSecond: 8 + r.IntN(30)},
	)
	return f
}

// newFault returns a fault that spans a renewal, or the claim, the steps or the settlement of j.
func newFault(r *rand.Rand, j jobPlan) fault {
	var f fault
	f.Kind = oneOf(r, fakeclock.NoFault, fakeclock.Stall, fakeclock.Stall, fakeclock.SlowCommits, fakeclock.Reset, fakeclock.LostCommits, fakeclock.Silence, fakeclock.Silence)
	f.processes = oneOf(r, [2]bool{true, false}, [2]bool{false, true}, [2]bool{true, true})
	length := between(r, time.Second, oneOf(r, 4*time.Second, coveredOutage, 45*time.Second))
	moment := oneOf(r, firstRenewal, firstRenewal, j.delay, j.delay+j.length/2, j.delay+j.length)
	f.From = max(moment-between(r, 0, length), 20*time.Millisecond) // after the apps have started
	f.Until = f.From + length
	return f
}

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func between(r *rand.Rand, least, most time.Duration) time.Duration {
	return (least + time.Duration(r.Int64N(int64(most-least)))).Truncate(time.Millisecond)
}

func (s scenario) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s, HandleTx %t, steps %t, Notify %t, %v", s.form, s.handleTx, s.steps, s.notify, s.fault)
	fmt.Fprintf(&b, ", starts at %v, cancel at %v, shutdown at %v", s.starts, s.cancel, s.shutdown)
	for n, j := range s.jobs {
		fmt.Fprintf(&b, "\njob %d: delay %v, length %v, %d failures", n, j.delay, j.length, j.failures)
		if j.arrives() {
			fmt.Fprintf(&b, ", arrives at %v, after the idle period %t, transaction of %v", j.arrival, j.afterIdle, j.inTx)
		}
	}
	return b.String()
}
