package control

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

const (
	lostAfter = 25 * time.Second // allows for one failed report
	// Fleet reads deadLetterWindow of history, and derives trends from the last trendWindow.
	deadLetterWindow = 15 * time.Minute
	trendWindow      = 5 * time.Minute
)

// Fleet is the current state of all processes that report to a control table. A process reports if
// it sets Runtime.Control, unless it runs a release that has no reports or sets
// [Options].DisableReports.
type Fleet struct {
	Now       time.Time     // by the database's clock, as are all other times
	Workers   []Worker      // live, lost, then stopped; each sorted by host
	Queues    []QueueHealth // sorted by name
	Attention []Attention   // most urgent first
}

// FleetOptions adds facts that the control table lacks. The zero value is valid.
type FleetOptions struct {
	// Depths holds depths that the caller has just read, by queue name. They show a backlog that no
	// process records, as when every worker is dead.
	Depths map[string]settle.Depth
	// Overdue names the schedule entries that are overdue; see Status in package sqlq/schedule.
	Overdue []string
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
}

// WorkerState reports whether a process runs.
type WorkerState string

// The states of a worker.
const (
	WorkerLive    WorkerState = "live"
	WorkerLost    WorkerState = "lost"    // silent for 25 s: killed, frozen or cut off from the database
	WorkerStopped WorkerState = "stopped" // Run has returned
)

// WorkerQueue is one subscription of a [Worker].
type WorkerQueue struct {
	Name    string `json:"queue"`
	Busy    int    `json:"busy"`    // workers that run a handler
	Workers int    `json:"workers"` // Options.Workers
	// Types lists the job types of the subscription's router. It is nil if no router is known, so the
	// handler may accept any type.
	Types []string `json:"types"`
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
}

// QueueHealth summarizes one queue over all processes.
type QueueHealth struct {
	Name string
	// Processes is the number of live processes that consume the queue. Busy and Workers are their sums.
	Processes, Busy, Workers int
	// Backlog is the number of ready messages, or of all unsettled ones if the server reports only
	// those. Age is how long the next one has been due. They were read at Sampled, and are nil if unknown.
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
	f := Fleet{Now: time.UnixMicro(snap.now)}
	slots, steps, err := c.store.recent(ctx, Hour, int(deadLetterWindow/rings[Hour].step), f.Now)
	if err != nil {
		return Fleet{}, err
	}
	for _, r := range snap.rows {
		var w Worker
		if json.Unmarshal([]byte(r.state), &w) == nil {
			if w.State == WorkerLive && f.Now.Sub(w.Seen) > lostAfter {
				w.State = WorkerLost
			}
			f.Workers = append(f.Workers, w)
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
			of(q.Name).addWorker(w.State, q, i > 0 && w.Queues[i-1].Name == q.Name)
		}
	}
	for i, step := range steps {
		for name, t := range step {
			of(name).addStep(t, f.Now.Sub(slots[i].start()) < trendWindow)
		}
	}
	for name, d := range o.Depths {
		e := of(name)
		e.running = d.InWork != nil && *d.InWork > 0
		e.addSample(newSample(d, f.Now, ""))
	}
	for _, q := range shared {
		isFormer := func(other Queue) bool { return slices.Contains(other.Former, q.Name) }
		if q.Paused && (queues[q.Name] != nil || q.Known && !slices.ContainsFunc(shared, isFormer)) {
			of(q.Name).shared = q
		}
	}
	for _, name := range slices.Sorted(maps.Keys(queues)) {
		e := queues[name]
		if covered[name] && len(e.live) == 0 && !e.lost && !e.stopped {
			continue
		}
		e.Trend = trendOf(e.samples, e.Recent, f.Now)
		f.Attention = append(f.Attention, e.attention(&f)...)
		f.Queues = append(f.Queues, e.QueueHealth)
	}
	for _, name := range o.Overdue {
		f.Attention = append(f.Attention, Attention{AttentionOverdue, "", name, "The schedule " + name + " is overdue: no scheduler runs it, or publishing fails. If it was removed, delete its row from the schedule table."})
	}
	slices.SortStableFunc(f.Attention, func(a, b Attention) int { return slices.Index(urgency, a.Kind) - slices.Index(urgency, b.Kind) })
	return f, nil
}
