package history

import "slices"

// This file has the rules for the job record, durable steps and job batches.

func (h *History) runName(r *run) string {
	return RunName(h.Events[r.start].Process, h.Events[r.start].Delivery)
}

// checkRecord compares the stored record of each job with its runs.
func checkRecord(h *History, report report) {
	for _, m := range h.messages {
		if record := h.event(h.first(m, Recorded)).Record; record != nil {
			if problem := h.recordProblem(m, record); problem != "" {
				report(h.story(m, never), "the record of message %d %s", m.id, problem)
			}
		}
	}
}

func (h *History) recordProblem(m *message, record *Record) string {
	returned := func(o Outcome) bool {
		return slices.ContainsFunc(m.runs, func(r *run) bool { return h.outcome(r) == o })
	}
	explained := map[string]bool{
		"succeeded": returned(Ack), "dropped": returned(Drop), "cancelled": h.first(m, Cancel) != never, "dead": h.first(m, Dead) != never,
		"expired": h.mayExpire(m) != never,
	}
	if !explained[record.State] || h.first(m, Cancelled) != never && record.State != "cancelled" || h.expired(m) != never && record.State != "expired" {
		return "has the wrong final state"
	}
	interrupted, fenced := 0, 0 // a run that has lost its lease cannot store its end either
	for _, r := range m.runs {
		if r.returned == never {
			interrupted++
		}
		if h.fenced(r) {
			fenced++
		}
		name := h.runName(r)
		acked := h.verdict(r) == Ack
		switch {
		case acked && (record.State != "succeeded" || record.Result != name || record.Progress != name):
			return "lacks the state, the result or the progress of the run that succeeded"
		case record.Result == name && (h.outcome(r) != Ack || record.State != "succeeded"):
			return "has the result of a run that did not succeed"
		}
	}
	switch {
	case record.Attempts < len(m.runs):
		return "lacks an attempt"
	case record.Unended < interrupted && record.State != "cancelled":
		return "has an end for an attempt that crashed"
	case record.Unended > fenced && !h.disturbed(m.published, never):
		return "has an attempt without an end, although nothing crashed"
	}
	return ""
}

// checkSteps finds a durable step that runs in a delivery that started after its result was stored, or
// that has two results or two committed writes.
func checkSteps(h *History, report report) {
	for _, m := range h.messages {
		stored := h.first(m, Stored)
		for _, at := range m.events {
			e := &h.Events[at]
			later := func(r *run) bool { return r.start > stored && h.runName(r) == RunName(e.Process, e.Delivery) }
			switch {
			case e.Kind == Step && slices.ContainsFunc(m.runs, later):
				report(h.story(m, at), "the step of message %d ran after it was stored", m.id)
			case e.Kind == Stored && e.Note != h.Events[stored].Note:
				report(h.story(m, at), "the step of message %d has two results", m.id)
			case e.Kind == StepWrite && (e.Count > 1 || e.Count == 0 && stored != never):
				report(h.story(m, at), "the write of the step of message %d was committed %d times", m.id, e.Count)
			}
		}
	}
}

// Unfinished returns the numbers of the job batches that were closed and have no completion job.
func (h *History) Unfinished() (numbers []int) {
	for _, e := range h.Events {
		if e.Kind == Close && len(h.batchEvents(Finished, e.Count)) == 0 {
			numbers = append(numbers, e.Count)
		}
	}
	return numbers
}

func (h *History) batchEvents(kind Kind, number int) (positions []int) {
	for at, e := range h.Events {
		if e.Kind == kind && e.Count == number {
			positions = append(positions, at)
		}
	}
	return positions
}

// checkJobBatches finds a completion job that is missing, doubled or early, or that has wrong counts.
func checkJobBatches(h *History, report report) {
	for _, number := range h.Unfinished() {
		report(h.batchEvents(Close, number), "job batch %d did not finish", number)
	}
	for at, e := range h.Events {
		if e.Kind != Finished {
			continue
		}
		closed := h.batchEvents(Close, e.Count)
		first := h.batchEvents(Finished, e.Count)[0]
		switch {
		case len(closed) == 0 || closed[0] > at:
			report(append(closed, at), "job batch %d finished before it was closed", e.Count)
		case e.Finish.Job != h.Events[first].Finish.Job:
			report([]int{first, at}, "job batch %d has two completion jobs", e.Count)
		case at == first:
			h.checkMembers(at, report)
		}
	}
}

// checkMembers compares the Finished event at a position with the members of its job batch.
func (h *History) checkMembers(at int, report report) {
	e := &h.Events[at]
	certain, surely := h.checkChildren(at, report)
	total := certain
	possibly := surely
	var expired, expiring int
	for _, m := range h.messages {
		// A debounced job that replaces another takes its membership, which may be in an earlier batch.
		replaces := h.Unique == Debounce && m.UniqueKey != ""
		if m.result == Aborted || m.result == Duplicate || m.JobBatch < e.Count || m.JobBatch > e.Count && !replaces {
			continue
		}
		total++
		if slices.ContainsFunc(m.runs, func(r *run) bool { return h.outcome(r) == Ack && r.returned < at }) {
			possibly++
		}
		// Only its run proves that a job exists which a member added in its transaction.
		if replaces || m.result != Accepted && len(m.runs) == 0 {
			continue
		}
		certain++
		if m.Expires > 0 {
			expiring++
		}
		if h.expired(m) != never {
			expired++
		}
		redriven := h.first(m, Redrive)
		// The handler of a cancelled job, and one that has lost its lease, may outlast the job.
		late := func(r *run) bool {
			return r.returned > at && r.start < redriven && h.verdict(r) != "" && h.first(m, Cancel) == never
		}
		if slices.ContainsFunc(m.runs, late) {
			report(append(h.story(m, never), at), "job batch %d finished before its member %d", e.Count, m.id)
		}
		if slices.ContainsFunc(m.runs, func(r *run) bool { return h.verdict(r) == Ack && r.returned < min(at, redriven) }) {
			surely++
		}
	}
	if f := e.Finish; f.Total < certain || f.Total > total || f.Succeeded < surely || f.Succeeded > possibly {
		report([]int{at}, "job batch %d has %d to %d members, of which %d to %d succeeded", e.Count, certain, total, surely, possibly)
	}
	if n := e.Finish.Expired; n < expired || n > expiring {
		report([]int{at}, "job batch %d has %d to %d expired members", e.Count, expired, expiring)
	}
}

// checkChildren compares the Finished event at a position with those of the batch's children. It
// returns the number of children, and how many of them succeeded.
func (h *History) checkChildren(at int, report report) (children, succeeded int) {
	parent := &h.Events[at]
	for closed, e := range h.Events {
		if e.Kind != Close || e.Parent != parent.Count {
			continue
		}
		children++
		finished := h.batchEvents(Finished, e.Count)
		if len(finished) == 0 { // checkJobBatches reports that
			continue
		}
		child := h.Events[finished[0]].Finish
		if child.At.After(parent.Finish.At) {
			report([]int{closed, at, finished[0]}, "job batch %d finished before its child %d", parent.Count, e.Count)
		}
		if child.Succeeded == child.Total {
			succeeded++
		}
	}
	return children, succeeded
}
