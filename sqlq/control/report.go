package control

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"maps"
	mathrand "math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file writes the reports of a process: its Worker row and its additions to the history, in one
// transaction.

const (
	workersParent = "workers"
	reportEvery   = 10 * time.Second
	stopTimeout   = 2 * time.Second // how long the last report may delay the return of Run
	keepLost      = time.Hour
	keepStopped   = 10 * time.Minute
)

// reports runs one reporter for all runtimes and watchers of a Control.
type reports struct {
	disabled bool
	version  string
	runtimes sync.Map    // a watchedRuntime for each *settle.Runtime
	failing  atomic.Bool // the last report was not written

	mu      sync.Mutex   // guards the fields below
	gates   []*queueGate // closed ones stay until their counts are taken
	holders []*watcher   // nil for a runtime
	stop    func()       // ends the reporter and waits for its last report; nil without one
	id      string       // the Worker.ID of the latest reporter

	callers []*hook.RunValues // of the holders, runtimes first
	values  hook.RunValues    // of the first caller; it stays for the last report
}

// addCaller lets reports use the values of ctx, which may select a tenant, until remove is called.
func (r *reports) addCaller(ctx context.Context, isRuntime bool) (remove func()) {
	caller := new(hook.RunValuesOf(ctx))
	r.mu.Lock()
	defer r.mu.Unlock()
	if isRuntime {
		r.callers = slices.Insert(r.callers, 0, caller)
	} else {
		r.callers = append(r.callers, caller)
	}
	r.values = *r.callers[0]
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.callers = slices.DeleteFunc(r.callers, func(other *hook.RunValues) bool { return other == caller })
		if len(r.callers) > 0 {
			r.values = *r.callers[0]
		}
	}
}

// withValues returns ctx with the values of a current caller. The tenant of a former one may be gone.
func (r *reports) withValues(ctx context.Context) context.Context {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.values.AddTo(ctx)
}

// hold keeps reports running for a watcher, or for a runtime if w is nil.
func (c *Control) hold(ctx context.Context, w *watcher) (release func()) {
	removeCaller := c.reports.addCaller(ctx, w == nil)
	change := func(edit func([]*watcher) []*watcher) {
		r := &c.reports
		r.mu.Lock()
		stop := r.stop
		consumed := slices.Contains(r.holders, nil)
		r.holders = edit(r.holders)
		consumes := slices.Contains(r.holders, nil)
		if len(r.holders) == 0 || r.disabled || c.invalid != nil {
			r.stop = nil
		} else if stop == nil || consumes != consumed {
			r.stop = c.startReporter(consumes)
		} else {
			stop = nil
		}
		r.mu.Unlock()
		if stop != nil {
			stop()
		}
	}
	change(func(all []*watcher) []*watcher { return append(all, w) })
	return func() {
		change(func(all []*watcher) []*watcher {
			i := slices.Index(all, w)
			return slices.Delete(all, i, i+1)
		})
		removeCaller()
	}
}

// track adds a gate that has joined, or removes a closed gate whose counts no reporter will take.
func (r *reports) track(g *queueGate, joined bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	g.closed = !joined
	if joined {
		r.gates = append(r.gates, g)
	} else if r.disabled || !slices.Contains(r.holders, nil) {
		r.gates = slices.DeleteFunc(r.gates, func(other *queueGate) bool { return other == g })
	}
}

// reporter is the state of the goroutine that writes reports.
type reporter struct {
	*Control
	worker  Worker // without an ID if the process consumes nothing
	began   time.Time
	pending map[slot]tallies // not yet written
	// unsure was in a write that returned an error. It was stored if the worker's row no longer has
	// the revision that it had then.
	unsure   map[slot]tallies
	revision int64
	// overtaken reports that an erasure has changed the worker's row during the last write, which left it so.
	overtaken  bool
	due        map[string]time.Time // when the depth of each queue may be read again
	pausedUpTo map[string]string    // by queue, the cursor behind the paused jobs; see [reporter.readUnpaused]
	exempt     map[string]bool      // by queue, as it was last found in the table

	interrupted   []interruption
	queueServices []string
	unquotedUntil time.Time // see unquotedFor

	depthWarnings throttle.Keyed // by queue
	historyCheck  outage.Check
}

// storedReport is the document of a row under workersParent.
type storedReport struct {
	// StepsFormat is the newest format of the Steps column that the process reads. A report without it means 1. It
	// is the first member, where [OldestStepsFormat] looks for it in SQL.
	StepsFormat int `json:"steps_format,omitempty"`
	Worker
	// Notes has the symptoms of SeverityInfo. In Worker.Attention, they would fail the `status -check` of
	// a release that knows no severities.
	Notes       []Attention    `json:"notes,omitempty"`
	Interrupted []interruption `json:"interrupted,omitempty"`
	LongRuns    []jobRef       `json:"long_runs,omitempty"`
	// QueueServices are the Services that accompany one of the worker's queues. They end when the queue is
	// removed, and a queue that has lost its workers gets an item of its own.
	QueueServices []string `json:"queue_services,omitempty"`
	// Erased is set by EraseJobData, and asks the worker to forget what it has quoted.
	Erased bool `json:"erased,omitempty"`
}

func (r *reporter) document(open []*queueGate) storedReport {
	stored := storedReport{StepsFormat: steplog.Newest, Worker: r.worker, Interrupted: r.interrupted, LongRuns: longRuns(open), QueueServices: r.queueServices}
	stored.Attention = nil
	for _, a := range r.worker.Attention {
		if a.Severity == settle.SeverityInfo {
			stored.Notes = append(stored.Notes, a)
		} else {
			stored.Attention = append(stored.Attention, a)
		}
	}
	if time.Now().Before(r.unquotedUntil) {
		stored.omitQuotes()
	}
	return stored
}

// startReporter starts the goroutine that writes reports. The caller holds reports.mu.
func (c *Control) startReporter(consumes bool) (stop func()) {
	r := &reporter{Control: c, began: time.Now(), pending: make(map[slot]tallies), due: make(map[string]time.Time), pausedUpTo: make(map[string]string)}
	if consumes {
		host, _ := os.Hostname()
		r.worker = Worker{ID: rand.Text()[:12], Host: host, PID: os.Getpid(), Version: cmp.Or(c.reports.version, buildVersion()), State: WorkerLive}
		c.reports.id = r.worker.ID
	}
	writes, abandon := context.WithCancel(context.Background())
	running, end := context.WithCancel(writes)
	go func() {
		defer abandon()
		r.run(running, writes)
	}()
	return func() {
		defer abandon()
		end()
		ctxtime.Sleep(writes, stopTimeout)
	}
}

// run reports until ctx ends, and once more after that. Only writes interrupts a write.
func (r *reporter) run(ctx, writes context.Context) {
	var err error      // of the last write
	var next time.Time // of the next write
	var now time.Time  // the database's time when the last round ended
	chore.Chore{AtStart: true, Logger: r.logger, Log: chore.Messages{
		Level: slog.LevelWarn, Failed: "control: writing the worker report failed; retrying",
		Hint: "consuming is not affected, but this process is listed as lost; reports need INSERT, UPDATE and DELETE, or set Options.DisableReports",
	}}.Run(ctx, func(ctx context.Context, round *chore.Round) error {
		// Counts are also taken at the end of each step, so that they fall into the right one.
		if round.Began.Before(next) {
			r.collect(now)
		} else if r.sample(ctx); ctx.Err() == nil {
			err = r.write(r.reports.withValues(writes))
			r.noteResult(err)
			r.reports.failing.Store(err != nil)
			next = time.Now().Add(reportEvery)
			if len(r.pending) > 0 && err == nil { // another process writes at the same moment
				next = next.Add(mathrand.N(time.Second))
			}
		}
		now = r.store.now()
		round.Pause = min(time.Until(next), slotAt(Hour, now).start().Add(rings[Hour].step).Sub(now))
		return err
	})
	r.worker.State = WorkerStopped
	for try := 1; (r.write(r.reports.withValues(writes)) != nil || len(r.pending) > 0 || r.overtaken) && try < 10; try++ {
		ctxtime.Sleep(writes, mathrand.N(time.Duration(try)*20*time.Millisecond))
	}
}

// collect moves the counts of all subscriptions to the steps that contain at. It returns the gates
// that are still open.
func (r *reporter) collect(at time.Time) (open []*queueGate) {
	if r.worker.ID == "" {
		return nil
	}
	r.reports.mu.Lock()
	all := r.reports.gates
	open = slices.DeleteFunc(slices.Clone(all), func(g *queueGate) bool { return g.closed })
	r.reports.gates = slices.Clone(open)
	r.reports.mu.Unlock()
	for _, g := range all {
		r.noteInterrupted(g, at)
		t := g.activity.take()
		t.LongRun = g.member.Watch.HasLongRun()
		t.Saturated = g.member.Watch.IsSaturated()
		t.PauseHolds = g.pauseHolds()
		if len(t.Types) > 0 || t.LongRun || t.Saturated || t.PauseHolds {
			r.record(at, g.member.Queue, t)
		}
	}
	return open
}

func (r *reporter) record(at time.Time, queue string, t *tally) {
	for span := range rings {
		r.keep(slotAt(span, at), tallies{queue: t})
	}
}

func (r *reporter) keep(s slot, queues tallies) {
	if r.pending[s] == nil {
		r.pending[s] = tallies{}
	}
	r.pending[s].add(queues)
}

// write stores one report, and deletes the rows of processes that ended long ago. Counts stay pending
// if it fails, or if another process changes their row first.
func (r *reporter) write(ctx context.Context) error {
	ctx, end := database.Admit(ctx, r.store.DB, admission.Poll, r.store.Name, callTimeout) // slow counts must not make the process look lost
	defer end()
	now := r.store.now()
	w := &r.worker
	open := r.collect(now)
	r.describeRuntimes()
	if w.State == WorkerLive { // a stopped process keeps its last list
		w.Queues = make([]WorkerQueue, len(open))
		for i, g := range open {
			w.Queues[i] = g.describe()
		}
		slices.SortStableFunc(w.Queues, func(a, b WorkerQueue) int { return cmp.Compare(a.Name, b.Name) })
	}
	maps.DeleteFunc(r.pending, func(s slot, _ tallies) bool { return slotAt(s.span, now).number-s.number >= int64(rings[s.span].steps) })
	rows, err := r.store.query(ctx, "CASE WHEN state LIKE :mark THEN 'erased' ELSE '' END", " AND (id = :id OR expires_at < "+r.store.Clock()+")",
		schema.Args{"parent": workersParent, "id": w.ID, "mark": "%" + erasedMark + "%"})
	if err != nil {
		return err
	}
	if rows.rows[w.ID].state != "" {
		r.forgetQuotes(open)
	}
	for s, queues := range r.unsure {
		if rows.rows[w.ID].revision == r.revision {
			r.keep(s, queues)
		}
	}
	r.unsure = nil
	r.revision = rows.rows[w.ID].revision

	changes, err := r.exemptionChanges(ctx, open)
	if err != nil {
		return err
	}
	for id, row := range rows.rows {
		if id != w.ID && len(changes) < maxIDs {
			changes = append(changes, &change{parent: workersParent, id: id, from: row.revision})
		}
	}
	var own *change
	if w.ID != "" {
		w.Seen = time.UnixMicro(rows.now).UTC()
		w.Started = cmp.Or(w.Started, w.Seen.Add(-time.Since(r.began)))
		keep := keepLost
		if w.State == WorkerStopped && len(r.interrupted) == 0 {
			keep = keepStopped
		}
		own = &change{parent: workersParent, id: w.ID, from: r.revision, state: encodeASCII(r.document(open)), expires: w.Seen.Add(keep).UnixMicro()}
		changes = append(changes, own)
	}
	ids := []string{"none"}
	for s := range r.pending {
		ids = append(ids, s.id())
	}
	snap, err := r.store.read(ctx, historyParent, ids...)
	if err != nil || len(changes)+len(r.pending) == 0 {
		return err
	}
	sent := make(map[slot]*change)
	for s, queues := range r.pending {
		stored := s.load(snap)
		stored.add(queues)
		sent[s] = &change{parent: historyParent, id: s.id(), from: snap.rows[s.id()].revision, state: encodeASCII(bucket{s.number, stored})}
		changes = append(changes, sent[s])
	}
	if err := r.store.swap(ctx, changes); err != nil {
		r.unsure = r.pending
		r.pending = make(map[slot]tallies)
		return err
	}
	r.overtaken = own != nil && !own.applied
	maps.DeleteFunc(r.pending, func(s slot, _ tallies) bool { return sent[s].applied })
	return nil
}

// buildVersion returns the version of the main module, which includes the commit if it has no tag.
func buildVersion() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		return info.Main.Version
	}
	return ""
}
