package settle

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file logs what a slow shutdown is waiting for.

const (
	firstShutdownLog    = time.Second
	shutdownLogInterval = 5 * time.Second
	maxLoggedNames      = 10 // in one attribute
)

// awaitShutdown waits until all subscriptions and services have ended, and meanwhile logs those that
// have not.
func (e *execution) awaitShutdown(running *sync.WaitGroup) {
	ended := make(chan struct{})
	go func() {
		running.Wait()
		close(ended)
	}()
	for wait := firstShutdownLog; ; wait = shutdownLogInterval {
		select {
		case <-ended:
			return
		case <-time.After(wait):
			e.logRemaining()
		}
	}
}

// logRemaining logs the running handlers, and the subscriptions and services that have not ended. A
// subscription without a handler is waiting for its server, or for a short retry delay.
func (e *execution) logRemaining() {
	var calls []symptom.Call
	var queues, services []string
	for _, sub := range e.rt.Subscriptions() {
		if isClosed(sub.done) {
			continue
		}
		queues = append(queues, sub.name)
		if isClosed(sub.opened) { // until then, prepare may be adding workers
			calls = append(calls, sub.runningCalls()...)
		}
	}
	for _, s := range e.rt.Services() {
		if s.State != StateEnded {
			services = append(services, s.Source)
		}
	}
	attrs := []any{"handlers", len(calls)}
	if len(calls) > 0 {
		attrs = append(attrs, "jobs", describeCalls(calls))
	}
	if len(queues) > 0 {
		attrs = append(attrs, "queues", joinFirst(queues))
	}
	if len(services) > 0 {
		attrs = append(attrs, "services", joinFirst(services))
	}
	attrs = append(attrs, "drain_timeout", e.rt.clock.timeout.String())
	e.logger.Info("shutdown is waiting", attrs...)
}

// describeCalls lists the type and ID of the first running messages.
func describeCalls(calls []symptom.Call) string {
	var jobs []string
	for _, c := range calls {
		jobs = append(jobs, fmt.Sprintf("%.100s %.100s", cmp.Or(c.Type, "message"), cmp.Or(c.ID, "without an ID")))
	}
	return joinFirst(jobs)
}

func joinFirst(names []string) string {
	return strings.Join(names[:min(len(names), maxLoggedNames)], ", ")
}
