package history

import (
	"slices"

	"github.com/settlemq/settle"
)

// This file has the rules for workflows, which are jobs that wait for signals and child jobs. They run alongside the
// messages, in other queues. Their events name a job, a step or a signal in Subject.

// subjectEvents returns the positions of the events of one kind, grouped by their subject.
func (h *History) subjectEvents(kind Kind) [][]int {
	var positions []int
	for at := range h.Events {
		if h.Events[at].Kind == kind {
			positions = append(positions, at)
		}
	}
	return groupBy(positions, func(at int) string { return h.Events[at].Subject })
}

// about returns the positions of the events of one kind about a subject.
func (h *History) about(kind Kind, subject string) (positions []int) {
	for at := range h.Events {
		if e := &h.Events[at]; e.Kind == kind && e.Subject == subject {
			positions = append(positions, at)
		}
	}
	return positions
}

// checkFlowsEnd finds a workflow that has not succeeded, although it got all its signals and every resume.
// A deleted workflow has ended too.
func checkFlowsEnd(h *History, report report) {
	for _, enqueued := range h.subjectEvents(FlowEnqueued) {
		if flow := h.Events[enqueued[0]].Subject; len(h.about(FlowSucceeded, flow))+len(h.about(FlowErased, flow)) == 0 {
			report(append(h.about(FlowResume, flow), enqueued[0]), "workflow %s did not succeed", flow)
		}
	}
}

// checkFlowValues finds a job with two ids, and a step or child with two results. Each result names the run that
// produced it, so a second one means that finished work ran again. It also counts the writes of transactional steps.
func checkFlowValues(h *History, report report) {
	for _, seen := range h.subjectEvents(FlowSaw) {
		first := &h.Events[seen[0]]
		for _, at := range seen {
			if h.Events[at].Note != first.Note {
				report([]int{seen[0], at}, "%s has two values", first.Subject)
				break
			}
		}
	}
	for at, e := range h.Events {
		if e.Kind == FlowWrite && e.Count != 1 {
			report([]int{at}, "the write of %s was committed %d times", e.Subject, e.Count)
		}
	}
}

// checkSignals finds a job that has received another value than the first that was sent. One process sends them in turn.
func checkSignals(h *History, report report) {
	for at, e := range h.Events {
		if e.Kind != FlowReceived {
			continue
		}
		if sent := h.about(FlowSignal, e.Subject); len(sent) == 0 || sent[0] > at || h.Events[sent[0]].Note != e.Note {
			report(append(sent, at), "%s did not receive the first value of its signal", e.Subject)
		}
	}
}

// checkFlowCancels finds a cancelled workflow whose descendants kept waiting.
func checkFlowCancels(h *History, report report) {
	for at, e := range h.Events {
		if e.Kind == FlowStopped && e.Count > 0 {
			report([]int{at}, "%d descendants of workflow %s were not cancelled", e.Count, e.Subject)
		}
	}
}

// checkRevivals finds a failing child that has run more often than its workflow was resumed.
func checkRevivals(h *History, report report) {
	for at, e := range h.Events {
		if e.Kind != FlowFailures {
			continue
		}
		if resumes := h.about(FlowResume, e.Subject); e.Count > 1+len(resumes) {
			report(append(resumes, at), "a child of workflow %s failed %d times after %d resumes", e.Subject, e.Count, len(resumes))
		}
	}
}

// checkFlowDeaths finds a dead letter that no handler has asked for, such as that of a worker which cannot read
// the steps of another release.
func checkFlowDeaths(h *History, report report) {
	for at, e := range h.Events {
		if e.Kind != FlowDead {
			continue
		}
		isCutShort := e.causedBy(settle.ErrCrashed) || e.causedBy(settle.ErrInterrupted)
		if !isCutShort || !h.occurs(0, at, Kill, Crash, Cut) {
			report([]int{at}, "job %s was dead-lettered", e.Subject)
		}
	}
}

// checkOrders finds an order with the effects of both paths through its handler, and one that has succeeded with
// those of neither. It makes no exception for a fault, a resume or a redrive.
func checkOrders(h *History, report report) {
	for _, placed := range h.subjectEvents(OrderPlaced) {
		order := h.Events[placed[0]].Subject
		shipped := h.about(OrderShipped, order)
		refunded := h.about(OrderRefunded, order)
		succeeded := h.about(FlowSucceeded, order)
		evidence := slices.Concat(placed, shipped, refunded, succeeded, h.about(FlowResume, order))
		switch {
		case len(shipped) > 0 && len(refunded) > 0:
			report(evidence, "order %s was both shipped and refunded", order)
		case len(shipped)+len(refunded) == 0 && len(succeeded) > 0:
			report(evidence, "order %s has succeeded, but was neither shipped nor refunded", order)
		}
	}
}

// checkStepLimits finds a step that has started more often than its limit allows. Each resume renews the limit.
func checkStepLimits(h *History, report report) {
	for _, starts := range h.subjectEvents(OrderAttempt) {
		first := &h.Events[starts[0]]
		if resumes := h.about(FlowResume, first.Subject); len(starts) > first.Count*(1+len(resumes)) {
			report(append(resumes, starts...), "a step of order %s with a limit of %d started %d times after %d resumes",
				first.Subject, first.Count, len(starts), len(resumes))
		}
	}
}

// checkErasures finds a deleted workflow whose arguments, steps, results, errors or signals are still stored.
func checkErasures(h *History, report report) {
	for at, e := range h.Events {
		if e.Kind == FlowErased && e.Count > 0 {
			report([]int{at}, "%d rows have data of the deleted workflow %s", e.Count, e.Subject)
		}
	}
}
