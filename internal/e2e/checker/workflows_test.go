package checker

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file has the workload of the runs with workflows. It signals, cancels and resumes them between faults.
// Some workflows are orders or chats; see orders_test.go and chats_test.go.

var workflowRuns = []config{
	appOn(onPostgres, noLimit, workflows, inProduction),
	appOn(onMySQL, noLimit, workflows),
}

const (
	flowFaults = 10 // in one run
	// In a rolling deploy, these faults replace the first and the last worker of the last release.
	firstUpgrade, lastUpgrade = 2, 7
	// maxResumes ends a run in which a workflow keeps failing.
	maxResumes = 4 * flowFaults
	// flowPatience is the most rounds in which the unfinished workflows may all stand still.
	flowPatience = 3 * history.Starvation
)

// flowOperator operates the workflows of one run.
type flowOperator struct {
	*workload
	queue   *engine.Queue
	all     []flowJob // the roots
	open    []flowJob // those that have not succeeded
	ids     map[flowJob]string
	signals map[flowJob]int   // how many values each job was sent
	unsent  map[flowJob][]int // the topics of the values that each chat is yet to be sent
	resumes map[flowJob]int
	erased  []flowJob
}

func (w *workload) runWorkflows() {
	sqltest.Exec(w.t, w.db.Database(), "CREATE TABLE flow_effects (message integer NOT NULL)")
	w.deployApps(releasedWorker == "")
	table := w.table()
	table.GroupValue = flowQueue
	o := &flowOperator{
		workload: w, queue: w.db.queue(table),
		ids: map[flowJob]string{}, signals: map[flowJob]int{}, unsent: map[flowJob][]int{}, resumes: map[flowJob]int{},
	}
	for fault := range flowFaults {
		w.publishSimple(1)
		for range 2 {
			o.enqueue(o.newFlow())
			if releasedWorker == "" {
				o.enqueue(o.newOrder())
			}
		}
		if releasedWorker == "" || fault > lastUpgrade {
			o.enqueue(o.newChat())
		}
		for range 2 + w.random.IntN(6) {
			w.awaitRounds(1)
			o.tend(3)
			o.reviveShipments(3)
			if w.chance(3) {
				o.cancelAny()
			}
		}
		o.inject(fault)
		if w.chance(3) {
			o.cancelTree()
		}
		if w.chance(2) {
			o.eraseAny()
		}
	}
	o.awaitProgress(func() bool {
		o.tend(1)
		return len(o.open) == 0
	})
	for _, root := range o.open {
		for part := range flowParts {
			info, err := o.queue.Get(w.t.Context(), o.idOf(root.part(part)))
			w.t.Logf("job %v: %+v, steps %s, %v", root.part(part), info, info.Steps, err)
		}
	}
	o.finishOrders()
	o.recordResults()
}

// inject causes the fault with the given number.
func (o *flowOperator) inject(fault int) {
	restart := func() { o.restart(o.anyProcess) }
	switch {
	case releasedWorker == "" || fault < firstUpgrade || fault > lastUpgrade:
		pick(o.random, o.kill, o.kill, o.kill, o.kill, o.cut, restart)()
	case fault == firstUpgrade:
		o.upgraded = true
		restart()
	case fault == lastUpgrade:
		o.killProcess(o.processes[slices.IndexFunc(o.processes, func(p *process) bool { return p.released })])
	default:
		// The replacement has the victim's release, and starts first. A gap would end the deploy, and make the
		// next start of the last release a rollback.
		victim := o.anyProcess()
		o.upgraded = !victim.released
		o.spawn(false)
		o.upgraded = true
		o.awaitReady()
		o.end(victim, history.Kill)
	}
}

func (o *flowOperator) note(kind history.Kind, j flowJob, count int) {
	o.journal.Record(history.Event{Kind: kind, Subject: j.String(), Count: count})
}

func (o *flowOperator) newFlow() flowJob {
	return flowJob{Flow: len(o.all) + 1, Work: time.Duration(o.random.Int64N(int64(longWork / 2)))}
}

func (o *flowOperator) enqueue(root flowJob) {
	enqueue := flowType.Enqueue
	if root.isChat() {
		enqueue = chatTypes[1].Enqueue
	}
	id, err := enqueue(o.t.Context(), o.queue, root, job.Key(root.key()))
	require.NoError(o.t, err)
	o.note(history.FlowEnqueued, root, 0)
	if root.isOrder() {
		o.note(history.OrderPlaced, root, 0)
	}
	o.ids[root] = id
	o.all = append(o.all, root)
	o.open = append(o.open, root)
}

// idOf returns the id of a job, or "" if it has not run yet.
func (o *flowOperator) idOf(j flowJob) string {
	if o.ids[j] == "" {
		subject := "the id of " + j.String()
		if i := slices.IndexFunc(o.history.Events, func(e history.Event) bool { return e.Subject == subject }); i >= 0 {
			o.ids[j] = o.history.Events[i].Note
		}
	}
	return o.ids[j]
}

// tend visits each open workflow with the given odds. It resumes the workflow if that has ended early, and otherwise
// sends one of its signals.
func (o *flowOperator) tend(oneIn int) {
	for _, root := range slices.Clone(o.open) {
		if !o.chance(oneIn) {
			continue
		}
		info, err := o.queue.Get(o.t.Context(), o.ids[root])
		require.NoError(o.t, err)
		switch {
		case info.Final == sqlq.FinalSucceeded:
			o.note(history.FlowSucceeded, root, 0)
			o.open = slices.DeleteFunc(o.open, func(j flowJob) bool { return j == root })
		case info.Final == "" && root.isChat():
			o.sendToChat(root)
		case info.Final == "" && root.isOrder():
			o.signal(root)
		case info.Final == "":
			o.signal(root.part(pick(o.random, rootPart, leafPart)))
		case o.resumes[root] < maxResumes:
			o.resumes[root]++
			if info.Final == sqlq.FinalDead {
				o.noteDeath(root, info.Cause)
			}
			o.journal.Record(history.Event{Kind: history.FlowResume, Subject: root.String(), Note: info.Cause})
			require.NoError(o.t, o.queue.Resume(o.t.Context(), o.ids[root]))
		}
	}
}

// signal sends a job its first value, or a second one.
func (o *flowOperator) signal(j flowJob) {
	if o.idOf(j) == "" || o.signals[j] == 2 {
		return
	}
	o.signals[j]++
	value := fmt.Sprint("value ", o.signals[j], " for ", j.key())
	o.journal.Record(history.Event{Kind: history.FlowSignal, Subject: j.String(), Note: value})
	err := flowSignal.Send(o.t.Context(), o.queue, o.idOf(j), value)
	if o.signals[j] == 1 || !errors.Is(err, job.ErrSignalConflict) {
		require.NoError(o.t, err)
	}
}

// cancelAny cancels one of the open workflows, and reports whether it was still unfinished.
func (o *flowOperator) cancelAny() (root flowJob, cancelled bool) {
	if len(o.open) == 0 {
		return root, false
	}
	root = pick(o.random, o.open...)
	o.journal.Record(history.Event{Kind: history.Info, Note: "cancelling workflow " + root.String()})
	err := o.queue.Cancel(o.t.Context(), o.ids[root])
	if !errors.Is(err, sqlq.ErrNotFound) {
		require.NoError(o.t, err)
	}
	return root, err == nil
}

// cancelTree cancels a workflow, and waits until none of its jobs is waiting or running. They share its key.
func (o *flowOperator) cancelTree() {
	root, cancelled := o.cancelAny()
	if !cancelled {
		return
	}
	query := fmt.Sprintf("SELECT count(*) FROM %s WHERE queue = '%s' AND msg_key = '%s' AND processed_at IS NULL", o.table().Name, childQueue, root.key())
	var left int64
	o.awaitProgress(func() bool {
		left = sqltest.One[int64](o.t, o.db.Database(), query)
		return left == 0
	})
	o.note(history.FlowStopped, root, int(left))
}

// awaitProgress waits until done reports true, or the workflows have stopped making progress.
func (o *flowOperator) awaitProgress(done func() bool) {
	facts := map[string]bool{}
	for idle, read := 0, 0; !done() && idle < flowPatience; idle++ {
		o.awaitRounds(1)
		for _, e := range o.history.Events[read:] {
			if e.Kind == history.FlowResume || e.Kind == history.FlowSaw && !facts[e.Subject] {
				facts[e.Subject] = true
				idle = 0
			}
		}
		read = len(o.history.Events)
	}
}

// noteDeath records a dead letter, unless the script of the job or the failure of its child explains it.
func (o *flowOperator) noteDeath(j flowJob, cause string) {
	explains := func(text string) bool { return strings.Contains(cause, text) }
	if !slices.ContainsFunc([]string{errDoomed.Error(), errScripted.Error(), "child jobs failed"}, explains) {
		o.journal.Record(history.Event{Kind: history.FlowDead, Subject: j.String(), Note: cause})
	}
}

// recordDeaths records the dead letters that the histories of a workflow's jobs show.
func (o *flowOperator) recordDeaths(root flowJob) {
	for part := range flowParts {
		j := root.part(part)
		if o.idOf(j) == "" {
			continue
		}
		info, err := o.queue.Get(o.t.Context(), o.idOf(j))
		require.NoError(o.t, err, "job %v", j)
		for _, attempt := range info.History {
			if attempt.Outcome == string(sqlq.FinalDead) {
				o.noteDeath(j, attempt.Error)
			}
		}
	}
}

// recordResults records the dead letters of all workflows, the writes of those that have succeeded, and the failures
// of their doomed children.
func (o *flowOperator) recordResults() {
	o.read()
	written, err := readEffects(o.t.Context(), o.db.Database().DB, "flow_effects")
	require.NoError(o.t, err)
	counts := map[int]int{}
	for _, number := range written {
		counts[number]++
	}
	for _, root := range o.all {
		if slices.Contains(o.erased, root) {
			continue
		}
		o.recordDeaths(root)
		if slices.Contains(o.open, root) {
			continue
		}
		if root.isChat() {
			o.recordUnread(root)
			continue
		}
		if root.isOrder() {
			o.recordItems(root, counts)
			continue
		}
		doomed, err := o.queue.Get(o.t.Context(), o.idOf(root.part(doomedPart)))
		require.NoError(o.t, err)
		failures := 0
		for _, attempt := range doomed.History {
			if strings.Contains(attempt.Error, errDoomed.Error()) {
				failures++
			}
		}
		o.note(history.FlowFailures, root, failures)
		for part := range flowParts {
			// Crashes can dead-letter the doomed child before its write, and its parent continues.
			if j := root.part(part); part != doomedPart || failures > 0 {
				o.note(history.FlowWrite, j, counts[j.number()])
			}
		}
	}
}
