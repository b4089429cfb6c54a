package control

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file carries the symptoms of a runtime to other processes, and what those know to the runtime.

const (
	// exemptParent has a row for each queue with Attention.Disabled. Unlike a report, it outlasts the
	// queue's workers.
	exemptParent   = "exempt"
	maxSymptoms    = 200 // per report
	maxErrorLength = 500 // bytes
)

// AttentionOf returns the symptoms of a runtime in this process, most urgent first. It adds a warning for
// each outbox relay whose broker is unavailable, until that has lasted long enough to be a symptom. It needs no
// control table.
func AttentionOf(rt *settle.Runtime) (all []Attention) {
	for _, s := range rt.Symptoms() {
		a := Attention{Kind: s.Kind, Name: storable(s.Name), Text: s.Text, MessageID: storable(s.MessageID), Since: s.Since.UTC()}
		a.Severity = s.Severity
		if s.Subscription != nil {
			a.Queue = s.Subscription.Status().Place.ControlName()
		} else {
			a.Name = cmp.Or(s.Name, s.Source)
		}
		a.Err = errorText(s.Err)
		all = append(all, a)
	}
	for _, a := range serviceOutages(rt) {
		// A service may have another symptom, such as dead letters, and a list has one item for each subject.
		switch i := slices.IndexFunc(all, a.sameSubject); {
		case i < 0:
			all = append(all, a)
		case !all[i].outranks(a):
			all[i] = a
		}
	}
	sortByUrgency(all)
	return all
}

// serviceOutages returns a warning for each service that reports a [symptom.Outage].
func serviceOutages(rt *settle.Runtime) (all []Attention) {
	if running := rt.RunContext(); running == nil || running.Err() != nil || rt.Attention.Disabled {
		return nil
	}
	for _, s := range rt.Services() {
		if text := symptom.OutageText(s.Err); text != "" {
			all = append(all, Attention{
				Kind: symptom.Service, Severity: settle.SeverityWarning, Name: s.Source,
				Text: text, Err: errorText(s.Err), Since: s.Since.UTC(),
			})
		}
	}
	return all
}

// errorText returns an error as a report stores it, or "" for nil.
func errorText(err error) string {
	if err == nil {
		return ""
	}
	return strings.ToValidUTF8(display.Cut(fmt.Sprint(err), maxErrorLength), "\uFFFD")
}

// ReportRuntime implements [settle.Control].
func (c *Control) ReportRuntime(ctx context.Context, rt *settle.Runtime) (stop func()) {
	c.reports.runtimes.Store(rt, watchedRuntime{symptom.NewReporter(ctx), rt.Attention.Disabled})
	release := c.hold(ctx, nil)
	return func() {
		c.reports.runtimes.Delete(rt)
		release()
	}
}

// watchedRuntime is a value of reports.runtimes.
type watchedRuntime struct {
	failures *symptom.Reporter // for failed reports
	exempt   bool
}

// describeRuntimes puts the symptoms and services of the process into its report.
func (r *reporter) describeRuntimes() {
	w := &r.worker
	w.ReportsSymptoms = true
	w.Attention = nil
	w.Services = nil
	r.queueServices = nil
	for key, value := range r.reports.runtimes.Range {
		if value.(watchedRuntime).exempt {
			continue
		}
		rt := key.(*settle.Runtime)
		w.Attention = append(w.Attention, AttentionOf(rt)...)
		for _, s := range rt.AddedServices() {
			if scheduler, ok := s.(symptom.Scheduler); ok && scheduler.Len() == 0 {
				continue // every app runs one, and it replaces no scheduler that has stopped
			}
			w.Services = append(w.Services, s.Name())
		}
		for _, sub := range rt.Subscriptions() {
			if name := symptom.RetentionName(sub.Status().Source); slices.Contains(w.Services, name) {
				r.queueServices = append(r.queueServices, name)
			}
		}
	}
	w.Attention = w.Attention[:min(len(w.Attention), maxSymptoms)]
	for i := range w.Attention {
		w.Attention[i].Since = w.Attention[i].Since.Add(time.Duration(r.store.skew.Load()))
	}
}

// noteResult makes reports that keep failing a symptom, which the log and the metrics still show.
func (r *reporter) noteResult(err error) {
	for _, value := range r.reports.runtimes.Range {
		value.(watchedRuntime).failures.Result(r.store.Source, "Worker reports cannot be written, so other processes do not see the symptoms of this one.", err)
	}
}

// exemptionChanges returns the writes that make the stored exemptions match this process's queues. It
// stops once they have matched, so the process that started last decides.
func (r *reporter) exemptionChanges(ctx context.Context, open []*queueGate) (changes []*change, err error) {
	wanted := make(map[string]bool)
	for _, g := range open {
		wanted[g.member.Queue] = g.subscription().Attention().Disabled
	}
	if len(wanted) == 0 || maps.Equal(wanted, r.exempt) {
		return nil, nil
	}
	stored, err := r.store.read(ctx, exemptParent)
	if err != nil {
		return nil, err
	}
	for name, exempt := range wanted {
		id := digest(name)
		switch row, exists := stored.rows[id]; {
		case exempt && !exists:
			changes = append(changes, &change{parent: exemptParent, id: id, state: encodeASCII(name)})
		case !exempt && exists:
			changes = append(changes, &change{parent: exemptParent, id: id, from: row.revision})
		}
	}
	if len(changes) == 0 {
		r.exempt = wanted
	}
	return changes[:min(len(changes), maxIDs)], nil
}

// inform passes a queue's recent steps to the watch of its subscription, in this process's time.
func (g *queueGate) inform(slots []slot, steps []tallies) {
	skew := time.Duration(g.control.store.skew.Load())
	peers := symptom.Peers{Known: true, Completed: make(map[string]time.Time)}
	var depth symptom.Depth
	var rest *unpaused
	pauseHolds := g.pauseHolds()
	for i, step := range steps {
		t := step[g.member.Queue]
		if t == nil {
			continue
		}
		peers.Active = peers.Active || len(t.Types) > 0
		peers.LongRun = peers.LongRun || t.LongRun
		pauseHolds = pauseHolds || t.PauseHolds
		for name, counts := range t.Types {
			if counts.Completed > 0 {
				peers.Completed[name] = slots[i].start().Add(-skew - reportEvery)
			}
		}
		if !t.Last.At.IsZero() {
			depth = t.Last.depth()
			depth.At = depth.At.Add(-skew)
			rest = t.Last.Unpaused
		}
	}
	g.mu.Lock()
	for _, l := range g.rules.limits {
		peers.Interval = max(peers.Interval, symptom.Interval(l.Rate, g.member.Batch))
	}
	g.discountPauses(&depth, &peers, rest, pauseHolds)
	g.mu.Unlock()
	g.member.Watch.Observe(depth, peers)
}

// reportedAttention merges the symptoms of the live workers, and names a process for each.
func reportedAttention(workers []Worker) (all []Attention) {
	processes := make(map[int][]*Worker) // by index in all
	for i := range workers {
		w := &workers[i]
		if w.State != WorkerLive {
			continue
		}
		for _, a := range w.Attention {
			at := slices.IndexFunc(all, a.sameSubject)
			if at < 0 {
				at = len(all)
				all = append(all, a)
			}
			if a.outranks(all[at]) {
				all[at] = a
				processes[at] = nil
			}
			processes[at] = slices.Compact(append(processes[at], w))
		}
	}
	for at, by := range processes {
		all[at].Text += fmt.Sprintf(" Reported by %s (pid %d)", by[0].Host, by[0].PID)
		if len(by) > 1 {
			all[at].Text += fmt.Sprintf(" and %d more", len(by)-1)
		}
		all[at].Text += "."
	}
	return all
}

// lostServices returns the services whose last process was lost. It omits the QueueServices of each
// worker, which are given by its ID.
func lostServices(workers []Worker, queueServices map[string][]string, now time.Time) (all []Attention) {
	for _, w := range workers {
		if w.State != WorkerLost {
			continue
		}
		for _, name := range w.Services {
			replaced := slices.ContainsFunc(workers, func(other Worker) bool {
				return other.State == WorkerLive && slices.Contains(other.Services, name)
			})
			if !replaced && !slices.Contains(queueServices[w.ID], name) {
				text := fmt.Sprintf("No live process runs this service. %s (pid %d) did, and is lost.", w.Host, w.PID)
				severity := urgentIf(now.Sub(w.Seen) >= symptom.DefaultAfter) // it may be restarting
				all = append(all, Attention{Kind: symptom.Service, Name: name, Text: text, Since: w.Seen, Severity: severity})
			}
		}
	}
	return all
}
