package checker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file has the handler of the workflows. Every job of a workflow runs a transactional and a plain step, and then
// plays its part. In a rolling deploy, the last release runs its own copy of this handler, so keep the two compatible.

type flowPart int

const (
	rootPart   flowPart = iota // calls doomedPart, and then maps the next three parts while it awaits a signal
	middlePart                 // calls leafPart
	plainPart                  // succeeds
	flakyPart                  // fails permanently in its first run
	leafPart                   // awaits a signal
	doomedPart                 // always fails permanently, which its parent tolerates
	flowParts
)

// flowJob is the argument of one job of a workflow.
type flowJob struct {
	Flow int
	Part flowPart
	Work time.Duration // of each plain step

	// These are set in the jobs of an order; see orders_worker_test.go.
	Shipping shipping `json:",omitzero"`
	Failures int      `json:",omitzero"` // how often the shipment fails before it succeeds

	// ChatTimeout is that of each wait of a chat, and zero in other workflows; see chats_worker_test.go.
	ChatTimeout time.Duration `json:",omitzero"`
}

func (j flowJob) String() string { return fmt.Sprintf("%d/%d", j.Flow, j.Part) }

func (j flowJob) part(p flowPart) flowJob {
	j.Part = p
	return j
}

// key is the key of all jobs of the workflow. It is no part of another workflow's key.
func (j flowJob) key() string { return "flow " + j.part(rootPart).String() }

// number is unique among the ids of messages and the jobs of workflows.
func (j flowJob) number() int { return 1_000_000 + j.Flow*int(flowParts) + int(j.Part) }

var (
	flowType   = job.Define[flowJob]("flow", backoff).Returns[string]()
	flowSignal = job.DefineSignal[string]("approval")
	errDoomed  = settle.Permanent(errors.New("doomed"))
)

const (
	flowQueue  = "flows"
	childQueue = "children"
)

// newFlowApp returns a second app for the worker's table, so that the journal gets none of its settlements.
func newFlowApp[Q app.Queue](w *worker, db app.DB[Q], c app.Config) *app.App[Q] {
	c.Batches.Every = poll
	a := app.New(db, c)
	a.Runtime.StartTimeout = 2 * time.Minute
	a.Runtime.DrainTimeout = time.Minute
	a.Router.Use(flowType, flowSignal)
	flowType.Work(a.Router, w.workFlow)
	w.serveChats(a.Base)
	a.Queue(flowQueue, 4)
	a.Queue(childQueue, 8)
	return a
}

// runWithFlows runs the app of the messages and that of the workflows, until ctx or one of them ends.
func (a *workerApp) runWithFlows(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	flows := make(chan error, 1)
	go func() {
		defer cancel()
		flows <- a.flows.Run(ctx)
	}()
	err := a.Run(ctx)
	cancel()
	return errors.Join(err, <-flows)
}

func (w *worker) saw(fact string, j flowJob, value string) {
	w.journal.Record(history.Event{Kind: history.FlowSaw, Subject: fmt.Sprint("the ", fact, " of ", j), Note: value})
}

// workFlow returns the name of its run.
func (w *worker) workFlow(ctx context.Context, j flowJob, d *settle.Delivery) (string, error) {
	run := w.runName(d)
	w.saw("id", j, d.ID)
	if j.isOrder() {
		return j.key(), w.workOrder(ctx, j, run)
	}
	_, err := w.db.stepTx(ctx, "write", func(ctx context.Context, tx engine.Execer) (string, error) {
		_, err := tx.Exec(ctx, fmt.Sprintf("INSERT INTO flow_effects (message) VALUES (%d)", j.number()))
		return run, err
	})
	if err != nil {
		return "", err
	}
	result, err := job.Step(ctx, "work", func(ctx context.Context) (string, error) {
		w.saw("idempotency key", j, job.IdempotencyKey(ctx))
		ctxtime.Sleep(context.WithoutCancel(ctx), j.Work)
		return run, nil
	})
	if err != nil {
		return "", err
	}
	w.saw("step", j, result)
	switch j.Part {
	case rootPart:
		err = w.workRoot(ctx, j)
	case middlePart:
		err = w.mapParts(ctx, "leaf", j.part(leafPart))
	case leafPart:
		err = w.awaitSignal(ctx, j)
	case doomedPart:
		err = errDoomed
	case flakyPart:
		if w.nextStep(j.number()) == 0 {
			err = settle.Permanent(errScripted)
		}
	}
	return run, err
}

func (w *worker) workRoot(ctx context.Context, j flowJob) error {
	err := w.mapParts(ctx, "doomed", j.part(doomedPart))
	if _, failed := errors.AsType[*job.ChildError](err); !failed && err != nil {
		return err
	}
	return job.Parallel(ctx,
		func(ctx context.Context) error { return w.awaitSignal(ctx, j) },
		func(ctx context.Context) error {
			return w.mapParts(ctx, "parts", j.part(middlePart), j.part(plainPart), j.part(flakyPart))
		})
}

func (w *worker) mapParts(ctx context.Context, name string, parts ...flowJob) error {
	children, err := flowType.Map(ctx, name, parts, job.To(childQueue))
	for _, child := range children {
		w.saw("id", child.Args, child.ID)
		if child.Err == nil {
			w.saw("result", child.Args, child.Result)
		}
	}
	return err
}

// awaitSignal outlasts the run, so a lost wake-up stops the workflow.
func (w *worker) awaitSignal(ctx context.Context, j flowJob) error {
	value, _, err := flowSignal.Await(ctx, 24*time.Hour)
	if err == nil {
		w.journal.Record(history.Event{Kind: history.FlowReceived, Subject: j.String(), Note: value})
	}
	return err
}
