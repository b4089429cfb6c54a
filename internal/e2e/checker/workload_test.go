package checker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// workload performs random operations on a cluster. The seed determines the operations and the
// messages, but not their timing.
type workload struct {
	*cluster
	outbox *outbox.Box // for transactions, if the queue is on a broker
	// relayed has the relay's destinations, in a run with a second queue.
	relayed struct{ first, second destination }

	published  int
	secondJobs int // the jobs of the second queue
	rowIDs     map[int]string
	poison     map[int]bool // the messages that crash their process
	effects    map[int]int
	limit      history.Limit
	simple     bool   // new messages succeed in their first run, and have no expiry or time limit
	held       bool   // they also wait for handlerGate
	single     bool   // they also have an attempt limit of 1, and run until they are interrupted
	key        string // replaces the random key of new messages

	jobBatch    *batch.Batch // receives the new messages; nil without job batches
	batchNumber int
}

// backlog is the number of messages that keeps the workers busy for a while.
const backlog = 30

func newWorkload(cl *cluster) *workload {
	w := &workload{cluster: cl, rowIDs: map[int]string{}, effects: map[int]int{}, poison: map[int]bool{}}
	if cl.Config.enqueuesToJobs() {
		cl.t.Cleanup(w.consumeSecond(cl.backend.second))
	}
	return w
}

func (w *workload) run() {
	c := w.Config
	if c.has(badDeploy) {
		w.deployBadly()
		w.finish()
		return
	}
	if c.has(workflows) {
		w.runWorkflows()
		w.finish()
		return
	}
	if w.chance(2) && !c.has(slowDatabase) {
		w.poison[1+w.random.IntN(backlog)] = true
	}
	for c.searchesCrashes() && len(w.poison) < poisonCount {
		w.poison[1+w.random.IntN(backlog)] = true
	}
	loose, tight := w.limits()
	w.deploy(loose)
	if c.has(brokers...) {
		defer w.startRelay()()
	}
	if c.has(jobBatches) {
		w.nextBatch()
	}
	w.publish(backlog, direct)
	if c.searchesCrashes() && !w.outlastCrashes() {
		return
	}

	for _, operate := range w.operations(tight) {
		operate()
		for range 2 {
			w.publish(1+w.random.IntN(2)*w.random.IntN(6), publishMode(w.random.IntN(6)))
			w.awaitRounds(w.random.IntN(2))
		}
	}

	if c.has(jobBatches) {
		w.closeBatch()
	}
	w.change(history.Limit{})
	w.finish()
}

// deploy starts the first workers, which declare the queue, and sets the first limit.
func (w *workload) deploy(limit history.Limit) {
	if w.Config.has(inApp) { // the workers create the table of the limit
		w.deployApps(true)
		w.change(limit)
		return
	}
	w.change(limit)
	w.spawn(w.Config.routed())
	if w.Config.has(severalProcesses) {
		w.spawn(false)
	}
	w.awaitReady()
}

// finish lets all messages end, stops the workers and records the results.
func (w *workload) finish() {
	if w.drain() {
		w.listDead(true)
		w.drain()
	}
	if w.Config.enqueuesToJobs() {
		w.drainSecond()
	}
	if w.Config.has(inApp) {
		w.awaitStoredRuns()
	}
	for w.awaitReady(); len(w.processes) > 0; w.awaitReady() {
		w.end(w.processes[0], history.Stop)
	}
	if w.Config.has(inApp) {
		w.checkStoredRuns()
	}
	w.recordEffects()
	if w.Config.recorded() {
		w.readRecords()
	}
	w.read()
}

func (w *workload) chance(oneIn int) bool { return w.random.IntN(oneIn) == 0 }

func pick[T any](random *rand.Rand, values ...T) T { return values[random.IntN(len(values))] }

// operations returns the steps of the run in random order. Each fault is left out of some runs,
// because the rules are stricter without it.
func (w *workload) operations(tight history.Limit) []func() {
	all := []func(){w.pause, func() { w.listDead(true) }, func() { w.restart(w.anyProcess) }}
	faults := []func(){w.kill, w.cut, w.slowDown, w.resubscribe}
	if w.Config.has(slowDatabase) { // a kill or a cut could delay the run by a default lease
		faults = []func(){w.resubscribe}
		all = append(all, w.outlastSlowness)
	}
	for _, fault := range faults {
		if w.chance(2) {
			all = append(all, fault)
		}
	}
	if w.interrupts() {
		all = append(all, func() { w.interruptSingleRun(w.killProcess) }, func() { w.interruptSingleRun(w.stopHastily) })
	}
	if w.Config.has(lostHosts) {
		all = append(all, w.vanish, w.vanish, w.vanish)
	}
	if w.Config.has(tables...) {
		all = append(all, w.cancel, w.cancel, w.cancel)
	}
	if w.Config.enqueuesToJobs() {
		all = append(all, w.sicken(isMissing), w.sicken(isSlow), w.sicken(isSilent))
	}
	if w.Config.routed() {
		all = append(all, w.upgrade)
	}
	if w.Config.has(jobBatches) {
		all = append(all, w.nextBatch, w.nextBatch, w.nextBatch)
	}
	if w.Config.has(shortJobs) {
		all = append(all, w.underShortJobs(w.kill, w.cut, w.pause, w.cancel, func() { w.restart(w.anyProcess) })...)
	}
	w.random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	if !w.Config.has(noLimit) { // early, so that most of the run has the new limit
		all = slices.Insert(all, w.random.IntN(2), func() { w.tighten(tight) })
	}
	return all
}

func (w *workload) limits() (loose, tight history.Limit) {
	switch {
	case w.Config.has(concurrencyLimit):
		return history.Limit{Concurrency: pick(w.random, 1, 2)}, history.Limit{Concurrency: 1}
	case w.Config.has(rateLimit):
		return history.Limit{Rate: pick(w.random, 5.0, 10), Burst: pick(w.random, 0, 2*backlog)}, history.Limit{Rate: pick(w.random, 1.0, 2)}
	}
	return loose, tight
}

func (w *workload) change(to history.Limit) {
	ctx := w.t.Context()
	ctl := w.db.control(w.setup)
	queue := w.backend.source.Place().ControlName()
	w.journal.Record(history.Event{Kind: history.Change, Limit: &to})
	switch {
	case to.Paused:
		require.NoError(w.t, ctl.Pause(ctx, queue))
		// A handler that backs off must not end the pause.
		require.NoError(w.t, ctl.PauseUntil(ctx, queue, time.Now().Add(time.Second)))
	case w.limit.Paused:
		require.NoError(w.t, ctl.Resume(ctx, queue))
	case to != history.Limit{}:
		require.NoError(w.t, ctl.SetLimit(ctx, queue, control.Limit{By: w.limitBy(), Concurrency: to.Concurrency, Rate: to.Rate, Burst: to.Burst}))
	case w.limit != history.Limit{}:
		require.NoError(w.t, ctl.RemoveLimit(ctx, queue, w.limitBy(), ""))
	}
	w.record(history.Changed, 0)
	w.limit = to
}

// tighten lowers the limit under a backlog, and waits until a job starts under the new limit.
func (w *workload) tighten(to history.Limit) {
	w.publish(backlog, direct)
	w.awaitRounds(5)
	w.change(to)
	w.awaitRounds(history.Propagation)
	w.publish(backlog/3, direct)
	known := len(w.history.Events)
	deadline := w.history.Rounds() + history.Starvation
	w.await(func() bool {
		return w.history.Rounds() > deadline || len(w.history.Pending()) == 0 ||
			slices.ContainsFunc(w.history.Events[known:], func(e history.Event) bool { return e.Kind == history.Start || e.Kind == history.Refuse })
	})
}

// pause lasts long enough to be checked in one run of three. Shorter ones race with their resume.
func (w *workload) pause() {
	limit := w.limit
	limit.Paused = true
	w.change(limit)
	w.awaitRounds(pick(w.random, 2, 6, history.Propagation))
	w.publish(3, direct)
	w.awaitRounds(2)
	limit.Paused = false
	w.change(limit)
	if w.mustFinishHandovers() { // a worker may only now be applying a short pause
		w.awaitRounds(history.Propagation)
	}
}

// upgrade replaces the worker that lacks a job type.
func (w *workload) upgrade() {
	outdated := func(p *process) bool { return p.outdated }
	if slices.ContainsFunc(w.processes, outdated) {
		w.restart(func() *process { return w.processes[slices.IndexFunc(w.processes, outdated)] })
	}
}

// cancel cancels a running message if there is one, and otherwise a waiting one.
func (w *workload) cancel() {
	w.read()
	choice := w.random.IntN(1000)
	ids := w.history.Running()
	if len(ids) == 0 {
		ids = w.history.Pending()
	}
	// A debounced job gives its row to its successor, so the row id is ambiguous.
	ids = slices.DeleteFunc(ids, func(id int) bool { return w.rowIDs[id] == "" })
	if len(ids) == 0 {
		return
	}
	id := ids[choice%len(ids)]
	w.record(history.Cancel, id)
	err := w.db.queue(w.table()).Cancel(w.t.Context(), w.rowIDs[id])
	if err == nil {
		w.record(history.Cancelled, id)
	} else if !errors.Is(err, sqlq.ErrNotFound) {
		require.ErrorIs(w.t, err, sqlq.ErrInFlight)
	}
}

// listDead records the dead letters, and optionally redrives all but the poison messages.
func (w *workload) listDead(redrive bool) {
	dead := w.backend.source.(deadletter.Source).DeadLetters(w.deadLetter())
	copies := map[int]int{}
	require.NoError(w.t, dead.Walk(w.t.Context(), deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
		id := history.BodyID(l.Message.Body)
		copies[id]++
		w.journal.Record(history.Event{Kind: history.Dead, ID: id, Count: copies[id], Note: l.Cause})
		if !redrive || w.poison[id] {
			return deadletter.ActionKeep
		}
		w.record(history.Redrive, id)
		return deadletter.ActionRedrive
	}))
}

func (w *workload) recordEffects() {
	ids, err := readEffects(w.t.Context(), w.db.Database().DB, "effects")
	require.NoError(w.t, err)
	counts := map[int]int{}
	for _, id := range ids {
		if counts[id]++; counts[id] > w.effects[id] {
			w.effects[id] = counts[id]
			w.journal.Record(history.Event{Kind: history.Effect, ID: id, Count: counts[id]})
		}
	}
}

// drain waits until every message has ended. It reports false if they stop making progress, which the
// rules then explain.
func (w *workload) drain() bool {
	pending := -1
	spent := 0 // a message may need longer than the patience to use all of its attempts
	spawned := w.spawned
	progressed := 0
	brokerMayStall := w.Config.has(keyShared)
	patience := 2 * history.Starvation
	if w.Config.has(slowDatabase) { // a claim that timed out can keep its rows for a lease
		patience += int(appLease / probeEvery)
	}
	for round := 0; round-progressed <= patience; round++ {
		w.recordEffects()
		if round%5 == 0 {
			w.listDead(false)
		}
		w.read()
		left := len(w.history.Pending()) + len(w.history.Unfinished())
		if queue, ok := w.backend.source.(*engine.Queue); ok {
			rows, err := queue.Len(w.t.Context())
			require.NoError(w.t, err)
			left += rows
		}
		if left == 0 && !w.history.LacksRunAtStart() {
			return true
		}
		if left != pending || w.history.SpentAttempts() > spent || w.Config.has(crashLimit) && w.spawned != spawned {
			spawned = w.spawned
			spent = w.history.SpentAttempts()
			pending = left
			progressed = round
		}
		if brokerMayStall && round-progressed > history.Starvation/2 {
			brokerMayStall = false
			w.wakeDispatcher()
		}
		w.awaitRounds(1)
	}
	w.t.Errorf("the queue did not become empty; these messages have not ended: %v", w.history.Pending())
	return false
}

// wakeDispatcher publishes one message with an unused key. Pulsar 4.0.7 can stall a key that has moved,
// also with the plain client, until it dispatches another key. The workers keep their sessions, so
// the remedy does not hide a message that a session has lost.
func (w *workload) wakeDispatcher() {
	w.t.Logf("publishing a message with another key, because these messages have stalled: %v", w.history.Pending())
	w.key = "unused"
	w.publishSimple(1)
	w.key = ""
}

// outlastCrashes waits until MaxCrashes has stopped the poison messages and their duplicates, because
// its guarantee allows no further faults until then. Its result is that of drain.
func (w *workload) outlastCrashes() bool {
	for w.drain() {
		spawned := w.spawned
		w.awaitRounds(history.Propagation)
		if w.spawned == spawned {
			return true
		}
	}
	return false
}

// startRelay sends the messages of committed transactions to the broker until stop is called.
func (w *workload) startRelay() (stop func()) {
	w.outbox = outbox.New(w.db, outbox.Standard("outbox"), outbox.Options{Logger: silent, Observe: func(e outbox.Event) {
		if e.Err != nil {
			w.journal.Record(history.Event{Kind: history.Info, Note: "outbox: " + e.Kind.String(), Err: e.Err.Error()})
		}
	}})
	require.NoError(w.t, w.outbox.CreateTable(w.t.Context()))
	ctx, cancel := context.WithCancel(w.t.Context())
	done := make(chan error, 1)
	relay := &outbox.Relay{Box: w.outbox, Publisher: w.backend.publisher, Done: outbox.OnConfirm}
	if w.Config.enqueuesToJobs() {
		w.relayed.first.jobsQueue = w.enqueuer.source.(jobsQueue)
		w.relayed.second.jobsQueue = w.enqueuer.second
		w.relayed.second.journal = w.journal
		relay.Publisher = outbox.ByQueue(&w.relayed.first, &w.relayed.second)
		relay.Batch = relayBatch
		relay.Lease = relayLease
		relay.MaxBackoff = time.Second
	}
	go func() { done <- relay.Run(ctx) }()
	return func() {
		cancel()
		require.NoError(w.t, <-done)
	}
}

// publishMode selects a transaction. All other values publish directly.
type publishMode int

const (
	committed publishMode = iota
	rolledBack
	direct
)

var errRollBack = errors.New("roll back")

// publish publishes n new messages in one call.
func (w *workload) publish(n int, mode publishMode) { w.publishIn(w.t.Context(), n, mode) }

func (w *workload) publishIn(ctx context.Context, n int, mode publishMode) {
	if w.Config.enqueuesToJobs() {
		defer w.enqueueSecond(ctx, mode)
	}
	first := w.published + 1
	queue, onTable := w.backend.source.(*engine.Queue)
	msgs := make([]settle.Message, n)
	for i := range msgs {
		msgs[i] = w.newMessage(!onTable && mode < direct)
	}
	receipts := make([]sqlq.Receipt, n)
	var err error
	switch {
	case mode < direct:
		err = w.db.Database().Commit(ctx, func(tx engine.Execer) (err error) {
			switch {
			case w.jobBatch != nil:
				receipts, err = w.jobBatch.In(tx).(sqlq.Enqueuer).Enqueue(ctx, msgs...)
			case onTable:
				receipts, err = queue.EnqueueIn(ctx, tx, msgs...)
			default:
				err = w.outbox.Record(ctx, tx, msgs...)
			}
			if err == nil && mode == rolledBack {
				return errRollBack
			}
			return err
		})
	case w.jobBatch != nil:
		receipts, err = w.jobBatch.Enqueue(ctx, msgs...)
	case onTable:
		receipts, err = queue.Enqueue(ctx, msgs...)
	default:
		err = w.enqueuer.publisher.Publish(ctx, msgs...)
	}
	for i := range msgs {
		switch id := first + i; {
		case mode == rolledBack:
			require.ErrorIs(w.t, err, errRollBack)
			w.record(history.Aborted, id)
		case err != nil: // the result is usually unknown
			require.True(w.t, w.disconnected && !settle.IsPermanent(err), "publishing message %d: %v", id, err)
			if own := settle.PublishErrors(err, n)[i]; own != nil && w.isCertainFailure(own) {
				w.record(history.Aborted, id)
			}
		case receipts[i].Duplicate && !msgs[i].Unique.Replace:
			w.record(history.Duplicate, id)
		default:
			w.record(history.Accepted, id)
			if !msgs[i].Unique.Replace {
				w.rowIDs[id] = receipts[i].ID
			}
		}
	}
}

// publishSimple publishes n messages that succeed in their first run.
func (w *workload) publishSimple(n int) {
	w.simple = true
	w.publish(n, direct)
	w.simple = false
}

// publishHeld publishes n simple messages that wait for handlerGate.
func (w *workload) publishHeld(n int) {
	w.held = true
	w.publishSimple(n)
	w.held = false
}

// newMessage returns a random message, and records that it is about to be published.
func (w *workload) newMessage(relayed bool) settle.Message {
	w.published++
	c := w.Config
	r := w.random
	s := w.newScript(w.published)
	jobType := pick(r, oldType, oldType, newType)
	key := cmp.Or(w.key, pick(r, "a", "a", "b", "c", "d"))
	tenant := pick(r, "big", "big", "big", "small")
	// Random ids show whether the order depends on them.
	options := []job.Option{job.ID(fmt.Sprintf("%08x-%d", r.Uint32(), s.ID)), job.Key(key), job.Header("tenant", tenant)}
	if c.has(priorities) {
		options = append(options, job.Priority(r.IntN(3)))
	}
	if c.has(tables...) && w.chance(12) {
		options = append(options, job.Delay(2*retryDelay))
	}
	uniqueKey := pick(r, "x", "y")
	plain := !w.poison[s.ID]
	if w.chance(3) && plain && !w.single {
		scopes := map[feature]job.Option{
			uniqueUntilDone: job.Unique(uniqueKey), uniqueWhileWaiting: job.UniqueWhileWaiting(uniqueKey),
			uniqueFor: job.UniqueFor(uniqueKey, time.Hour), debounce: job.DebounceUpTo(uniqueKey, 20*time.Millisecond, pick(r, 0, retryDelay)),
		}
		for _, f := range c {
			if option := scopes[f]; option != nil {
				options = append(options, option)
				plain = false
			}
		}
	}
	if relayed {
		options = append(options, job.To(w.Name))
	}
	kills := c.searchesCrashes() && w.poison[s.ID]
	if kills || w.single {
		jobType = oldType // an outdated worker would not start it
	}
	if plain && !w.simple {
		options = append(options, w.extend(&s, relayed)...)
	}
	var own history.Message
	if plain && c.has(inApp) && !w.simple {
		options = append(options, w.extendInApp(&s, jobType.Name(), &own)...)
	}
	if w.held && c.has(lostHosts) { // it outlasts a default lease, on any machine
		own.TimeLimit = time.Hour
		options = append(options, job.TimeLimit(own.TimeLimit))
	}
	attemptLimit := 0
	switch {
	case !c.routed() || !plain || c.has(singleAttempt):
	case w.single, s.ID%7 == 5 && w.history.OneStart && !w.simple, c.has(shortJobs) && s.ID%shortBacklog == 0:
		attemptLimit = 1
	case s.ID%7 == 3:
		attemptLimit = maxAttempts - 1
	}
	if attemptLimit > 0 {
		options = append(options, job.AttemptLimit(attemptLimit))
	}
	m, err := jobType.Message(s, options...)
	require.NoError(w.t, err)
	described := w.describe(m, w.batchNumber)
	described.Relayed = relayed
	described.Kills = kills
	described.AttemptLimit = attemptLimit
	described.TimeLimit = own.TimeLimit
	if own.PeriodKey != "" {
		described.PeriodKey = own.PeriodKey
		described.Due = own.Due
		described.UniqueKey = ""
	}
	w.journal.Record(history.Event{Kind: history.Publish, ID: s.ID, Delay: m.Delay, Note: fmt.Sprint(m.Type, s.Steps), Message: described})
	return m
}

// extend makes some messages expire, add members or wait in the broker. It returns their options.
func (w *workload) extend(s *script, relayed bool) []job.Option {
	switch c := w.Config; {
	case c.has(tables...) && s.ID%40 == 2: // it expires during its first run, or before
		s.Work = longWork
		s.Steps = []history.Outcome{history.Retry, history.Ack}
		return []job.Option{job.Delay(0), job.Expires(longWork)}
	case c.has(durableSteps) && s.ID%10 == 7: // it may snooze past its expiry
		s.Steps = []history.Outcome{history.Retry, history.Snooze, history.Snooze, history.Ack}
		return []job.Option{job.Expires(time.Second)}
	case c.has(tables...) && s.ID%10 == 7:
		return []job.Option{job.Expires(time.Second)}
	case c.has(jobBatches) && s.ID%5 == 0:
		s.AddsTo = w.batchNumber
	case c.has(delayLevels) && s.ID%10 == 0 && !relayed:
		return []job.Option{job.Delay(time.Duration(s.ID%40) * 100 * time.Millisecond)}
	}
	return nil
}

func (w *workload) newScript(id int) script {
	const ack, retry = history.Ack, history.Retry
	s := script{ID: id, Work: time.Duration(w.random.IntN(8)) * time.Millisecond, Steps: []history.Outcome{ack}, Sleep: w.chance(10)}
	if w.chance(25) {
		s.Work = longWork
	}
	unusual := [][]history.Outcome{
		{retry, ack}, {retry, retry, retry, ack}, {history.Panic, ack}, {history.Snooze, retry, ack}, {history.DeadLetter, ack},
	}
	if !w.Config.routed() { // a function that returns an error cannot express these
		unusual = append(unusual, []history.Outcome{history.RetryAfter, ack}, []history.Outcome{history.Drop})
	}
	switch {
	case w.single:
		s.Work = interruptedWork
		s.Sleep = false
	case w.simple:
		s.Held = w.held
	case w.poison[id] && w.Config.searchesCrashes():
		s.Sleep = false
		s.Steps = append(slices.Repeat([]history.Outcome{crash}, 4*w.history.CrashBound()), ack) // the ack ends a failed search
	case w.poison[id] && w.history.CrashCost == history.CrashIsFree:
		s.Steps = []history.Outcome{crash, ack} // it would be redelivered indefinitely
	case w.poison[id]:
		s.Steps = []history.Outcome{crash}
	case w.chance(4):
		s.Steps = pick(w.random, unusual...)
	}
	return s
}
