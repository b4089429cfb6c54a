package checker

import (
	"context"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
)

// This file interrupts the run of a job whose attempt limit is 1.

// interruptedWork leaves the test time to notice a run and to interrupt it.
const interruptedWork = 2 * time.Second

// searchesCrashes reports whether MaxCrashes has to find the poison messages. With an attempt limit of 1,
// their first crash dead-letters them.
func (c config) searchesCrashes() bool { return c.has(crashLimit) && !c.has(singleAttempt) }

// interrupts reports whether the run has interruptSingleRun. Like other faults, it is left out of some runs.
func (w *workload) interrupts() bool {
	c := w.Config
	promised := w.history.OneStart || w.history.OneStartInDrain && c.has(brokers...) && !w.mustFinishHandovers()
	possible := promised && (c.routed() || c.has(singleAttempt)) && !c.has(slowDatabase)
	return possible && (c.has(crashLimit, singleAttempt) || w.chance(2))
}

// interruptSingleRun publishes a long job, and passes the process that starts it to end. It gives up if the job
// waits behind a backlog.
func (w *workload) interruptSingleRun(end func(*process)) {
	w.awaitReady() // a process handles signals only once it runs
	w.single = true
	w.key = "single"
	w.publishSimple(1)
	w.single = false
	w.key = ""
	started := func(e history.Event) bool { return e.Kind == history.Start && e.ID == w.published }
	deadline := w.history.Rounds() + history.Starvation/2
	w.await(func() bool { return w.history.Rounds() > deadline || slices.ContainsFunc(w.history.Events, started) })
	at := slices.IndexFunc(w.history.Events, started)
	i := slices.IndexFunc(w.processes, func(p *process) bool { return at >= 0 && p.id == w.history.Events[at].Process })
	if i >= 0 {
		end(w.processes[i])
	}
}

// stopHastily replaces a process as in a deploy whose drain deadline passes. The rules treat that like a
// kill, because the process may have no time to release its rows.
func (cl *cluster) stopHastily(p *process) {
	if p.ready { // the others do not handle the signal
		cl.journal.Record(history.Event{Kind: history.Kill, Process: p.id})
		_ = p.Signal(syscall.SIGUSR2) // it may have crashed
		_ = p.Wait()
	}
	cl.killProcess(p)
}

// stopHastilyOnSignal makes SIGUSR2 cancel the running handlers of rt, and end the process after the drain.
func (w *worker) stopHastilyOnSignal(rt *settle.Runtime) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR2)
	go func() {
		<-signals
		ended, cancel := context.WithCancel(context.Background())
		cancel()
		w.hasty.Store(true)
		_ = rt.Shutdown(ended) // it reports the deadline
	}()
}
