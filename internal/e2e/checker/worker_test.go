package checker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

// script is the body of a message. It determines the handler's behaviour.
type script struct {
	ID     int
	Work   time.Duration     // how long each run takes
	Steps  []history.Outcome // the outcome of each run; the last one repeats
	Sleep  bool              // with durable steps, it sleeps after its step
	AddsTo int               // the number of its job batch, if each run adds a member to it
	Held   bool              // each run waits for handlerGate, or for the gate of its ID
}

// The steps that are no outcome.
const (
	crash history.Outcome = "crash" // kills the worker's process
	hang  history.Outcome = "hang"  // waits until the handler's context ends
)

// The job types. An outdated worker lacks the second.
var (
	backoff = job.Backoff(settle.Backoff{Min: retryDelay, Max: retryDelay})
	oldType = job.Define[script]("old", backoff)
	newType = job.Define[script]("new", backoff)
)

// probeEvery is the pause between two jobs of a probe queue.
const probeEvery = 100 * time.Millisecond

// failed starts the note of a worker that ends with an error.
const failed = "the worker failed"

// worker is one consumer process.
type worker struct {
	setup
	Process  int
	Outdated bool
	Broken   bool // its handlers run until the process is killed

	journal *history.Journal
	db      *database
	batches *batch.Batches // nil without job batches
	app     *workerApp     // nil without inApp
	sub     atomic.Pointer[settle.Subscription]
	hasty   atomic.Bool // its drain was cut short
}

// workerProcess runs the worker in args until SIGTERM.
func workerProcess(args []string) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute) // in case the test is killed
	defer cancel()
	var w worker
	if err := json.Unmarshal([]byte(args[0]), &w); err != nil {
		return err
	}
	if w.journal, err = history.Open(filepath.Join(w.Dir, "journal"), w.Process); err != nil {
		return err
	}
	if err = w.run(ctx); err != nil {
		w.journal.Record(history.Event{Kind: history.Info, Note: failed, Err: err.Error()})
	}
	return err
}

func (w *worker) run(ctx context.Context) error {
	db, err := w.openDatabase()
	if err != nil {
		return err
	}
	queue, err := w.openBackend(db)
	if err != nil {
		return err
	}
	w.db = db
	rt := &settle.Runtime{Control: db.control(w.setup), Logger: silent}
	run := rt.Run
	if w.Config.has(inApp) {
		if w.app, err = w.newApp(); err != nil {
			return err
		}
		if w.Config.enqueuesToJobs() {
			if err := w.scheduleTo(queue.second); err != nil {
				return err
			}
		}
		if w.Config.has(regularSchedule) {
			if err := w.scheduleTo(db.queue(w.secondTable())); err != nil {
				return err
			}
		}
		if err := w.migrate(ctx); err != nil {
			return err
		}
		rt = w.app.Runtime
		run = w.app.Run
		if w.Config.has(workflows) {
			run = w.app.runWithFlows
		}
	}
	rt.Observer = w.journal
	rt.StartTimeout = 2 * time.Minute
	rt.DrainTimeout = time.Minute
	w.sub.Store(w.register(rt, db, queue.source))
	if w.Config.has(jobBatches) {
		w.batches = w.jobBatches(db)
		rt.Add(w.batches)
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1)
	go func() {
		for range signals {
			w.journal.Record(history.Event{Kind: history.Remove})
			err := w.unregister(ctx)
			if ctx.Err() == nil {
				must(err)
				w.sub.Store(w.register(rt, db, queue.source))
			}
		}
	}()
	w.stopHastilyOnSignal(rt)
	probed := make(chan error, 1)
	go func() { probed <- w.probe(ctx, db) }()
	switch err := run(ctx); {
	case w.hasty.Load():
		return nil
	case err != nil:
		return err
	}
	return errors.Join(<-probed, queue.close(context.Background()), db.Close())
}

// probe runs a queue with one job that snoozes indefinitely. The job records a tick whenever the
// subscription is able to work; see history.History.Rounds. It also runs the completion jobs,
// the jobs at start and the busy queues.
func (w *worker) probe(ctx context.Context, db *database) error {
	rt := &settle.Runtime{Logger: silent, StartTimeout: 2 * time.Minute}
	rt.Handle(db.queue(w.probeTable(w.Process)), func(context.Context, *settle.Delivery) settle.Outcome {
		if state := w.sub.Load().Status().State; state == settle.StateOpen || state == settle.StatePaused {
			w.journal.Record(history.Event{Kind: history.Tick})
		}
		return settle.Snooze(probeEvery)
	}, settle.Options{})
	if w.Config.has(jobBatches) {
		completions := w.table()
		completions.GroupValue = completionQueue
		rt.Handle(db.queue(completions), w.finished, settle.Options{})
	}
	if w.Config.has(inApp) {
		starts := w.table()
		starts.GroupValue = startQueue
		rt.Handle(db.queue(starts), w.ranAtStart, settle.Options{})
	}
	if w.Config.has(inApp) && w.Config.has(slowDatabase) {
		ack := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }
		for _, queue := range busyQueues {
			rt.Handle(db.queue(w.busyTable(queue)), ack, settle.Options{Workers: guideWorkers})
		}
	}
	return rt.Run(ctx)
}

func (s setup) probeTable(process int) sqlq.Table {
	t := sqlq.Standard("probes", strconv.Itoa(process))
	t.Form = s.lease()
	return t
}

func (w *worker) register(rt *settle.Runtime, db *database, source settle.Source) *settle.Subscription {
	if w.app != nil {
		return w.consumeInApp(source)
	}
	var handler txHandler = w.handle
	if w.Config.routed() {
		handler = w.route()
	}
	switch {
	case w.Config.has(batches):
		return rt.HandleBatch(source, w.handleBatch, w.options())
	case w.Config.has(handleTx):
		return db.handleTx(rt, w.table(), handler, w.options())
	case w.Config.has(inboxTx):
		return db.handleInbox(rt, source, handler, w.options())
	}
	plain := func(ctx context.Context, d *settle.Delivery) settle.Outcome { return handler(ctx, nil, d) }
	return rt.Handle(source, plain, w.options())
}

func (w *worker) unregister(ctx context.Context) error {
	if w.app != nil && w.Config.has(tables...) {
		return w.app.stopQueue(ctx)
	}
	return w.sub.Load().Remove(ctx)
}

// route returns a job router, which records the jobs that it has no handler for.
func (w *worker) route() txHandler {
	router := job.NewTxRouter[engine.Execer]()
	router.UnknownGrace = unknownGrace
	for _, t := range w.jobTypes() {
		if w.Config.has(handleTx, inboxTx) {
			job.WorkTx(router, t, w.work)
		} else {
			t.Work(router, w.workWithoutTx)
		}
	}
	dispatch := router.Handler()
	return func(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
		w.recordRefusal(router.Handles, d)
		return dispatch(ctx, tx, d)
	}
}

func (w *worker) jobTypes() []*job.Type[script] {
	if w.Outdated {
		return []*job.Type[script]{oldType}
	}
	return []*job.Type[script]{oldType, newType}
}

func (w *worker) recordRefusal(handles func(jobType string) bool, d *settle.Delivery) {
	if !handles(d.Type) {
		w.journal.RecordDelivery(d, history.Event{Kind: history.Refuse})
	}
}

// work is the handler of a typed job.
func (w *worker) work(ctx context.Context, tx engine.Execer, _ script, d *settle.Delivery) error {
	switch o := w.handle(ctx, tx, d); o.Action() {
	case settle.ActionSnooze:
		return job.Snooze(o.Delay())
	case settle.ActionDeadLetter:
		return settle.Permanent(o.Cause())
	default:
		return o.Cause()
	}
}

func (w *worker) workWithoutTx(ctx context.Context, s script, d *settle.Delivery) error {
	return w.work(ctx, nil, s, d)
}

func (w *worker) handle(ctx context.Context, tx engine.Execer, d *settle.Delivery) settle.Outcome {
	return w.perform(ctx, tx, d)[0]
}

func (w *worker) handleBatch(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
	return w.perform(ctx, nil, batch...)
}

// perform takes the next step of each delivery's script, and records the run.
func (w *worker) perform(ctx context.Context, tx engine.Execer, batch ...*settle.Delivery) []settle.Outcome {
	var work time.Duration
	var err error
	steps := make([]history.Outcome, len(batch))
	deadline, _ := ctx.Deadline()
	for i, d := range batch {
		w.journal.RecordDelivery(d, history.Event{Kind: history.Start, Batch: w.journal.Number(batch[0]), Place: w.place(d), Deadline: deadline})
		if w.Broken {
			select {}
		}
		var s script
		must(json.Unmarshal(d.Body, &s))
		if w.Config.recorded() {
			w.report(d)
		}
		if w.Config.has(durableSteps) {
			var sleeps bool
			if sleeps, err = w.durableSteps(ctx, d, s); sleeps {
				w.journal.RecordDelivery(d, history.Event{Kind: history.Return, Outcome: history.Snooze})
				return []settle.Outcome{settle.Retry(err)} // route returns the cause
			}
		}
		step := w.nextStep(s.ID)
		if s.AddsTo != 0 && err == nil {
			err = w.addMember(ctx, tx, d, s, step)
		}
		steps[i] = s.Steps[min(step, len(s.Steps)-1)]
		work = max(work, s.Work)
		if s.Held {
			err = w.awaitGate(ctx, handlerGate, gateOf(s.ID))
		}
		if steps[i] == hang {
			<-ctx.Done()
			err = context.Cause(ctx)
		}
	}
	if tx != nil && err == nil {
		err = w.write(ctx, tx, batch[0])
	}
	if err == nil && !ctxtime.Sleep(ctx, work) {
		err = context.Cause(ctx)
	}
	panics := false
	for _, step := range steps {
		panics = panics || step == history.Panic
		if step == crash {
			w.journal.Record(history.Event{Kind: history.Crash})
			must(syscall.Kill(os.Getpid(), syscall.SIGKILL))
			select {}
		}
	}
	outcomes := make([]settle.Outcome, len(batch))
	for i, d := range batch {
		e := history.Event{Kind: history.Return, Outcome: steps[i], Interrupted: ctx.Err() != nil}
		switch {
		case err != nil:
			e.Outcome = history.Retry
			e.Err = err.Error()
		case panics:
			e.Outcome = history.Panic
		}
		if outcomes[i] = outcomeOf(e.Outcome, err); outcomes[i].Delay() > 0 || w.Config.routed() && outcomes[i].Action() == settle.ActionRetry {
			e.Delay = retryDelay
		}
		w.journal.RecordDelivery(d, e)
	}
	if panics && err == nil {
		panic("the script says so")
	}
	return outcomes
}

var errScripted = errors.New("the script says so")

func outcomeOf(step history.Outcome, err error) settle.Outcome {
	switch step {
	case history.Ack:
		return settle.Ack()
	case history.Drop:
		return settle.Drop(errScripted)
	case history.DeadLetter:
		return settle.DeadLetter(errScripted)
	case history.Snooze:
		return settle.Snooze(retryDelay)
	case history.RetryAfter:
		return settle.RetryAfter(retryDelay, errScripted)
	}
	return settle.Retry(errors.Join(errScripted, err))
}

// nextStep returns how often the message has run before, in any process. The counter is the length
// of a file, so that it does not depend on the attempt number, which is under test.
func (w *worker) nextStep(id int) int {
	file, err := os.OpenFile(filepath.Join(w.Dir, strconv.Itoa(id)), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	must(err)
	defer file.Close()
	_, err = file.Write([]byte{0})
	must(err)
	length, err := file.Seek(0, io.SeekCurrent)
	must(err)
	return int(length) - 1
}

// write records which effects the transaction can see, and then adds that of d.
func (w *worker) write(ctx context.Context, tx engine.Execer, d *settle.Delivery) error {
	visible, err := readEffects(ctx, tx, "effects")
	if err != nil {
		return err
	}
	w.journal.RecordDelivery(d, history.Event{Kind: history.Read, Visible: visible})
	_, err = tx.Exec(ctx, fmt.Sprintf("INSERT INTO effects (message) VALUES (%d)", history.BodyID(d.Body)))
	return err
}

// readEffects returns the message id of every committed write to a table.
func readEffects(ctx context.Context, ex engine.Execer, table string) (ids []int, err error) {
	rows, err := ex.Query(ctx, "SELECT message FROM "+table)
	if err != nil {
		return nil, err
	}
	for err == nil && rows.Next() {
		ids = append(ids, 0)
		err = rows.Scan(&ids[len(ids)-1])
	}
	return ids, errors.Join(err, rows.Err(), rows.Close())
}

// must ends the process on an error of the harness. A panic would count as the handler's outcome.
func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "checker:", err)
		os.Exit(1)
	}
}
