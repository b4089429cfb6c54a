package control

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
)

const (
	lostAfter = 25 * time.Second // allows for one failed report
	// Fleet reads deadLetterWindow of history, and derives trends from the last trendWindow.
	deadLetterWindow = 15 * time.Minute
	trendWindow      = 5 * time.Minute
)

// Fleet is the current state of all processes that report to a control table. A process reports if
// it sets Runtime.Control, unless it sets [Options].DisableReports.
type Fleet struct {
	Now       time.Time     // by the database's clock, as are all other times
	Workers   []Worker      // live, lost, then stopped; each sorted by host
	Queues    []QueueHealth // sorted by name
	Attention []Attention   // by kind, the most serious first; see also Attention.Severity
	// Points has the last 15 minutes of each queue's history, oldest first, by queue name.
	Points map[string][]Point
}

// MaxAttempts returns the attempt limit of a job type in a queue, as the first of Workers that consumes
// the queue reports it. It returns 0 if there is no limit, or if none is reported.
func (f Fleet) MaxAttempts(queue, jobType string) int {
	for _, w := range f.Workers {
		for _, q := range w.Queues {
			if q.Name == queue {
				return cmp.Or(q.TypeAttempts[jobType], q.MaxAttempts)
			}
		}
	}
	return 0
}

// FleetOptions adds facts that the control table lacks. The zero value is valid.
type FleetOptions struct {
	// Depths holds depths that the caller has just read, by queue name. They show a backlog that no
	// process records, as when every worker is dead.
	Depths map[string]settle.Depth
	// Consumers holds the number of consumers that a broker knows, by queue name. It includes those that
	// do not report.
	Consumers map[string]int
	// Overdue names the schedule entries that are overdue; see Status in package sqlq/schedule.
	Overdue []string
	// Attention holds conditions that the caller has found itself. Fleet lists each unless a worker
	// reports one with the same Kind, Queue and Name.
	Attention []Attention
	// IncludeInfo also lists the items of [settle.SeverityInfo], which may be intended.
	IncludeInfo bool
}

// Worker is one process that consumes queues, as of its last report.
type Worker struct {
	ID      string        `json:"id"` // new for each start
	Host    string        `json:"host"`
	PID     int           `json:"pid"`
	Version string        `json:"version"` // Options.Version
	Started time.Time     `json:"started"`
	Seen    time.Time     `json:"seen"` // the time of the last report
	State   WorkerState   `json:"state"`
	Queues  []WorkerQueue `json:"queues"` // one for each subscription, sorted by name
	// ReportsSymptoms is false if the process cannot fill in Services and Attention.
	ReportsSymptoms bool `json:"reports_symptoms,omitempty"`
	// Services names the services of the process, and Attention lists its symptoms; see [AttentionOf].
	// Services omits schedulers without entries.
	Services  []string    `json:"services,omitempty"`
	Attention []Attention `json:"attention,omitempty"`
}

// WorkerState reports whether a process runs.
type WorkerState string

// The states of a worker.
const (
	WorkerLive    WorkerState = "live"
	WorkerLost    WorkerState = "lost"    // silent for 25 s: killed, frozen or cut off from the database
	WorkerStopped WorkerState = "stopped" // Run has returned
)

// stateAt returns the state of a worker whose last report is w.
func (w *Worker) stateAt(now time.Time) WorkerState {
	if w.State == WorkerLive && now.Sub(w.Seen).Abs() > lostAfter { // the clock may have been set back
		return WorkerLost
	}
	return w.State
}

// WorkerQueue is one subscription of a [Worker].
type WorkerQueue struct {
	Name    string `json:"queue"`
	Busy    int    `json:"busy"`    // workers that run a handler
	Workers int    `json:"workers"` // Options.Workers
	// Types lists the job types of the subscription's router. It is nil if no router is known, so the
	// handler may accept any type. If a custom function wraps the router's handler, the types appear
	// after its first job.
	Types []string `json:"types"`
	// MaxAttempts is Options.MaxAttempts. TypeAttempts has the job.MaxAttempts of the types that set one.
	MaxAttempts  int            `json:"max_attempts,omitempty"`
	TypeAttempts map[string]int `json:"type_attempts,omitempty"`
	// Unhandled lists the types that the router received in the last minute and has no handler for.
	Unhandled []string `json:"unhandled"`
	// State and Err are the text of the subscription's [settle.Status].
	State string `json:"state"`
	Err   string `json:"error"`
	// Breaker reports that the circuit breaker is open or half-open.
	Breaker bool `json:"breaker"`
	// Paused reports a pause by [settle.Subscription.Pause], which applies only to this process.
	Paused bool `json:"paused"`
	// Covers has the names that a tool may find for the queue's rows and its dead letters. [Fleet] does
	// not list them as further queues.
	Covers []string `json:"covers"`
	// Limited reports that a rate or concurrency limit is delaying messages.
	Limited bool `json:"limited,omitempty"`
	// GrowthWindow is how long the backlog must grow to need attention. It is [settle.Attention].After,
	// or 0 for the default.
	GrowthWindow time.Duration `json:"growth_window,omitempty"`
}

// QueueHealth summarizes one queue over all processes.
type QueueHealth struct {
	Name string
	// Processes is the number of live processes that consume the queue. Busy and Workers are their sums.
	Processes, Busy, Workers int
	// Backlog is the number of ready messages, or of all unsettled ones if the server reports only
	// those. Age is how long the next one has been due. They were read at Sampled, and are nil if unknown.
	// A queue table counts up to 100,000 rows. RabbitMQ reports no age. The backlog includes in-flight
	// messages on Kafka and Pulsar, and delayed ones on Pulsar. It is unknown for some Pulsar
	// subscription types.
	Backlog *int
	Age     *time.Duration
	Sampled time.Time
	Trend   Trend
	Recent  Counts // the last 5 minutes
}

// Fleet returns the processes, the health of their queues, and the conditions that need attention.
// It reads only the control table.
func (c *Control) Fleet(ctx context.Context, o FleetOptions) (Fleet, error) {
	shared, err := c.describe(ctx)
	if err != nil {
		return Fleet{}, err
	}
	snap, err := c.store.read(ctx, workersParent)
	if err != nil {
		return Fleet{}, err
	}
	exempt, err := c.store.read(ctx, exemptParent)
	if err != nil {
		return Fleet{}, err
	}
	f := Fleet{Now: time.UnixMicro(snap.now), Points: make(map[string][]Point)}
	slots, steps, err := c.store.recent(ctx, Hour, int(deadLetterWindow/rings[Hour].step), f.Now)
	if err != nil {
		return Fleet{}, err
	}
	var stored []storedReport
	queueServices := make(map[string][]string)
	for _, r := range snap.rows {
		var w storedReport
		if json.Unmarshal([]byte(r.state), &w) == nil {
			w.State = w.stateAt(f.Now)
			w.Attention = append(w.Attention, w.Notes...)
			stored = append(stored, w)
			queueServices[w.ID] = w.QueueServices
			f.Workers = append(f.Workers, w.Worker)
		}
	}
	slices.SortFunc(f.Workers, func(a, b Worker) int { // the states are in alphabetical order
		return cmp.Or(cmp.Compare(a.State, b.State), cmp.Compare(a.Host, b.Host), b.Started.Compare(a.Started))
	})

	queues := make(map[string]*evidence)
	of := func(name string) *evidence {
		if queues[name] == nil {
			queues[name] = &evidence{QueueHealth: QueueHealth{Name: name}}
		}
		return queues[name]
	}
	covered := make(map[string]bool)
	for _, w := range f.Workers {
		for i, q := range w.Queues {
			for _, name := range q.Covers {
				covered[name] = true
			}
			of(q.Name).addWorker(w, q, i > 0 && w.Queues[i-1].Name == q.Name)
		}
	}
	for i, step := range steps {
		for name, t := range step {
			of(name).addStep(t, f.Now.Sub(slots[i].start()) < trendWindow)
		}
	}
	for name, d := range o.Depths {
		of(name).addDepth(d, o.Consumers[name], f.Now)
	}
	for _, q := range shared {
		if queues[q.Name] != nil || q.hasPause() && q.Known {
			of(q.Name).shared = q
		}
		f.Attention = append(f.Attention, uncontrolled(q, queues[q.Name])...)
	}
	for _, name := range slices.Sorted(maps.Keys(queues)) {
		e := queues[name]
		if covered[name] && len(e.live) == 0 && !e.lost && !e.stopped {
			continue
		}
		e.Trend = e.trend(f.Now)
		f.Attention = append(f.Attention, e.attention(&f)...)
		f.Queues = append(f.Queues, e.QueueHealth)
		f.Points[name] = pointsOf(name, slots, steps)
	}
	reported := slices.DeleteFunc(reportedAttention(f.Workers), func(a Attention) bool {
		// All workers' types together give a better answer, so a report can only confirm it.
		return a.Kind == symptom.Unhandled && !slices.ContainsFunc(f.Attention, a.sameSubject)
	})
	f.complete(o, slices.Concat(reported, lostServices(f.Workers, queueServices, f.Now), restartingJobs(stored, f.Now)))
	f.Attention = slices.DeleteFunc(f.Attention, func(a Attention) bool { return exempt.rows[digest(a.Queue)].revision != 0 })
	return f, nil
}

// Assess is like [Control.Fleet] without a control table. It judges the queues by one reading of their
// depth, so it knows neither failures nor limits, pauses and exemptions. For a queue that this process
// consumes, pass [AttentionOf] in o.Attention instead of a depth.
func Assess(o FleetOptions) Fleet {
	f := Fleet{Now: time.Now()}
	for _, name := range slices.Sorted(maps.Keys(o.Depths)) {
		d := o.Depths[name]
		consumers, counted := o.Consumers[name]
		e := evidence{QueueHealth: QueueHealth{Name: name}}
		e.addDepth(d, consumers, f.Now)
		f.Queues = append(f.Queues, e.QueueHealth)
		switch {
		case e.Backlog == nil, *e.Backlog == 0, e.running:
		case counted:
			text := fmt.Sprintf("The queue has no consumer, and its backlog is %s.", backlogText(*e.Backlog))
			f.Attention = append(f.Attention, Attention{Kind: symptom.NoWorkers, Queue: name, Text: text, Severity: urgentIf(e.abandoned(f.Now))})
		case d.InWork != nil && d.Age != nil && *d.Age >= symptom.DefaultAfter:
			text := fmt.Sprintf("The oldest due message has waited for %v, and none is running.", d.Age.Round(time.Second))
			f.Attention = append(f.Attention, Attention{Kind: symptom.Stalled, Queue: name, Text: text})
		}
	}
	f.complete(o, nil)
	return f
}

// complete adds the conditions that workers and the caller have found, and sorts f.Attention.
func (f *Fleet) complete(o FleetOptions, reported []Attention) {
	for _, name := range o.Overdue {
		f.Attention = append(f.Attention, Attention{Kind: symptom.Overdue, Name: name, Text: "The schedule " + name + " is overdue: no scheduler runs it, or publishing fails. If it was removed, dismiss it with `settle schedules -forget`."})
	}
	for _, a := range slices.Concat(reported, o.Attention) {
		switch i := slices.IndexFunc(f.Attention, a.sameSubject); {
		case i < 0:
			f.Attention = append(f.Attention, a)
		case a.outranks(f.Attention[i]):
			f.Attention[i].Severity = a.severity()
		}
	}
	for i, a := range f.Attention {
		f.Attention[i].Severity = a.severity()
	}
	if !o.IncludeInfo {
		f.Attention = slices.DeleteFunc(f.Attention, func(a Attention) bool { return a.Severity == settle.SeverityInfo })
	}
	sortByUrgency(f.Attention)
}
