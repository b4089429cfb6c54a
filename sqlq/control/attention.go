package control

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/workflow"
)

// Attention is one condition that an operator should look at.
type Attention struct {
	Kind  settle.SymptomKind `json:"kind"`
	Queue string             `json:"queue"` // empty for a schedule, a service or a batch
	Name  string             `json:"name"`  // the job type, schedule entry, service or batch ID, if the kind has one
	Text  string             `json:"text"`  // sentences for a person; the wording may change
	// Err is the last error, and MessageID the Delivery.ID of an affected message. Both may be empty.
	// Text does not repeat them.
	Err       string `json:"error,omitempty"`
	MessageID string `json:"message_id,omitempty"`
	// Since is when the condition began, or zero if that is unknown.
	Since time.Time `json:"since,omitzero"`
	// Severity says whether to wake someone. In [FleetOptions], it may be empty for the default of Kind.
	Severity settle.Severity `json:"severity,omitempty"`
}

func (a Attention) sameSubject(b Attention) bool {
	return a.Kind == b.Kind && a.Queue == b.Queue && a.Name == b.Name
}

// severity returns Severity, or its default for an item of the caller or of an older worker.
func (a Attention) severity() settle.Severity { return symptom.SeverityOf(a.Kind, a.Severity) }

func (a Attention) outranks(b Attention) bool {
	return symptom.SeverityOrder(a.severity()) < symptom.SeverityOrder(b.severity())
}

func sortByUrgency(all []Attention) {
	slices.SortStableFunc(all, func(a, b Attention) int { return symptom.KindOrder(a.Kind) - symptom.KindOrder(b.Kind) })
}

const (
	minCrashes = 3
	crashGap   = 6 * time.Minute // the longest time between two crashes of a loop; Kubernetes waits up to 5 min
)

// unreported qualifies a statement about all workers.
const unreported = " Processes do not report unless they use app.New or Runtime.Control."

// evidence collects the facts about one queue during a call of Fleet.
type evidence struct {
	QueueHealth
	live          []WorkerQueue
	lost, stopped bool          // such a process consumed the queue
	running       bool          // messages are in flight, or the broker has consumers
	crashed       []Worker      // the lost processes
	consumers     int           // as the broker counts them
	inFlight      int           // as the caller has read it
	lastSeen      time.Time     // the latest report of a process that consumed the queue
	after         time.Duration // the GrowthWindow of that report
	shared        Queue
	samples       []sample  // oldest first
	previous      sample    // the Last of the previous step that had one
	delayedAt     time.Time // the last sample whose backlog may consist of delayed messages
	// counted is the new dead letters that workers reported. arrived is the rise of the dead-letter
	// queue, which includes those of other processes.
	counted, arrived int
}

func (e *evidence) addWorker(w Worker, q WorkerQueue, sameProcess bool) {
	if w.Seen.After(e.lastSeen) {
		e.lastSeen = w.Seen
		e.after = q.GrowthWindow
	}
	state := w.State
	if state == WorkerLost && !sameProcess {
		e.crashed = append(e.crashed, w)
	}
	e.lost = e.lost || state == WorkerLost
	e.stopped = e.stopped || state == WorkerStopped
	if state == WorkerLive {
		e.live = append(e.live, q)
		e.Busy += q.Busy
		e.Workers += q.Workers
		if !sameProcess {
			e.Processes++
		}
	}
}

func (e *evidence) addStep(t *tally, recent bool) {
	total := t.total()
	if recent {
		e.Recent = e.Recent.plus(total)
	}
	if dead := t.Last.Dead; dead != nil {
		if e.previous.Dead != nil && e.previous.By == t.Last.By {
			e.arrived += max(*dead-*e.previous.Dead, 0)
		}
		// The counts fall when dead letters are redriven or deleted.
		e.counted = min(e.counted, *dead)
		e.arrived = min(e.arrived, *dead)
		e.previous = t.Last
	}
	e.counted += int(total.DeadLettered)
	e.addSample(t.Last)
	if t.Last.Backlog != nil && *t.Last.Backlog > 0 && t.mayBeDelayed() {
		e.delayedAt = t.Last.At
	}
}

// addDepth adds a reading of the caller.
func (e *evidence) addDepth(d settle.Depth, consumers int, now time.Time) {
	e.inFlight = *cmp.Or(d.InWork, new(0))
	e.running = consumers > 0 || e.inFlight > 0
	e.consumers = consumers
	e.addSample(newSample(d, now, ""))
}

// crashes counts the processes that were lost one after the other, up to now. Processes that ran at the
// same time count once, because one failure may have ended them all.
func (e *evidence) crashes(now time.Time) (n int) {
	slices.SortFunc(e.crashed, func(a, b Worker) int { return b.Seen.Compare(a.Seen) })
	next := Worker{Started: now, Seen: now}
	for _, w := range e.crashed {
		if w.Seen.Before(next.Started) && next.Seen.Sub(w.Seen) <= crashGap {
			n++
			next = w
		}
	}
	return n
}

func (e *evidence) addSample(s sample) {
	if s.Backlog != nil {
		s.Backlog = new(*s.Backlog - s.Delayed)
		e.samples = append(e.samples, s)
		e.Backlog = s.Backlog
		e.Age = s.Age
		e.Sampled = s.At
	}
}

// attention returns the conditions of the queue that need attention.
func (e *evidence) attention(f *Fleet) (all []Attention) {
	add := func(kind settle.SymptomKind, name, format string, args ...any) {
		all = append(all, Attention{Kind: kind, Queue: e.Name, Name: name, Text: fmt.Sprintf(format, args...), Severity: e.severityOf(kind, f.Now)})
	}
	switch fresh := f.Now.Sub(e.Sampled) < lostAfter; {
	case len(e.live) > 0:
	case e.consumers > 0, e.running && !e.lost && !e.stopped: // a worker that does not report
		if e.Age != nil && *e.Age >= symptom.DefaultAfter && standsStill(e.samples) {
			var doubt string
			if e.mayWaitForKeyPause() {
				doubt = " It may be one of the paused jobs."
			}
			add(symptom.Stalled, "", "The oldest due message has waited for %v, and no consumer of this queue reports why.%s", e.Age.Round(time.Second), doubt)
		}
	case fresh && *e.Backlog > 0 && workflow.IsSignalQueue(groupOf(e.Name)):
		add(symptom.NoWorkers, "", "No live worker has passed this signal to Router.Use, and its backlog is %s. "+
			"If its name is misspelt, cancel the jobs of this queue, and send the signal again.", backlogText(*e.Backlog))
	case fresh && *e.Backlog > 0:
		add(symptom.NoWorkers, "", "No live worker reports this queue, and its backlog is %s.%s", backlogText(*e.Backlog), unreported)
	case !e.shared.Known: // Forget has removed the queue, or no worker ever reported it
	case !fresh && (e.lost || e.stopped && f.Workers[0].State != WorkerLive): // a deploy may remove a queue
		add(symptom.NoWorkers, "", "No live worker reports this queue, and its backlog is unknown.%s", unreported)
	}
	if n := e.crashes(f.Now); n >= minCrashes {
		add(symptom.Crashing, "", "%d processes were lost one after the other, the last on %s (pid %d).", n, e.crashed[0].Host, e.crashed[0].PID)
	}
	some := func(kind settle.SymptomKind, text string, has func(WorkerQueue) bool) {
		if found := slices.DeleteFunc(slices.Clone(e.live), func(q WorkerQueue) bool { return !has(q) }); len(found) > 0 {
			add(kind, "", "%s in %d of %d live subscriptions%s", text, len(found), len(e.live), sentenceEnd(found[0].Err))
		}
	}
	some(symptom.Failing, "Receiving fails", func(q WorkerQueue) bool {
		return q.State == settle.StateLost.String() || q.State == settle.StateRefused.String() ||
			q.State == settle.StateOpening.String() && q.Err != ""
	})
	some(symptom.Breaker, "The circuit breaker is open", func(q WorkerQueue) bool { return q.Breaker })
	var unhandled []string
	for _, q := range e.live {
		unhandled = append(unhandled, q.Unhandled...)
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(unhandled))) {
		if !slices.ContainsFunc(e.live, func(q WorkerQueue) bool {
			return slices.Contains(q.Types, name) || (q.Types == nil || name == "") && !slices.Contains(q.Unhandled, name)
		}) {
			add(symptom.Unhandled, name, "No live worker reports a handler for the job type %q.%s", name, unreported)
		}
	}
	switch {
	case !e.Trend.Growing:
	case len(e.live) > 0 && !keepsGrowing(e.samples, e.patience()): // such as a single import
	case !e.paused() && e.isLimited():
		all = append(all, e.limitedAttention())
	default:
		add(symptom.Growing, "", "The backlog has reached %s and is %v.", backlogText(*e.Backlog), e.Trend)
	}
	if n := max(e.counted, e.arrived); n > 0 {
		add(symptom.DeadLetters, "", "New dead letters in the last 15 minutes: %d.", n)
	}
	switch until := e.shared.PausedUntil; {
	case !until.IsZero():
		add(symptom.Paused, "", "The queue is paused in all processes until %s.", until.UTC().Format(time.RFC3339))
	case e.shared.Paused:
		add(symptom.Paused, "", "The queue is paused in all processes until it is resumed.")
	default:
		some(symptom.Paused, "The queue is paused", func(q WorkerQueue) bool { return q.Paused })
	}
	if pauses := e.shared.KeyPauses; len(pauses) > 0 {
		all = append(all, Attention{Kind: symptom.Paused, Queue: e.Name, Text: "Some jobs are paused in all processes: " + nameFirst(pauses) + "."})
	}
	return all
}

// backlogText formats a backlog, which a queue table counts only up to a limit.
func backlogText(n int) string {
	if n == depthLimit {
		return fmt.Sprint("at least ", n)
	}
	return fmt.Sprint(n)
}

func sentenceEnd(err string) string {
	if err == "" {
		return "."
	}
	return ": " + err
}
