package checker

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
)

// This file has the handler of the chats. Each wait of a chat names its mailbox and every signal that it
// still lacks, so it must receive all values in the order of their sends. An outdated worker has version 1 of
// the type, and others version 2.

// chatLength is how many values a chat receives.
const chatLength = 6

var (
	chatTypes = map[int]*job.Type[flowJob]{
		1: job.Define[flowJob]("chat", backoff),
		2: job.Define[flowJob]("chat", backoff, job.Version(2)),
	}
	chatMailbox = job.DefineMailbox[string]("chat")
	chatSignals = [...]*job.Signal[string]{job.DefineSignal[string]("paid"), job.DefineSignal[string]("cancelled")}
)

// chatCursor is what a chat has received.
type chatCursor struct {
	Values  int
	Signals [len(chatSignals)]bool
}

func (j flowJob) isChat() bool { return j.ChatTimeout != 0 }

// serveChats adds the handler of the worker's version to an app.
func (w *worker) serveChats(a *app.Base) {
	version := 2
	if w.Outdated {
		version = 1
	}
	a.Router.Use(chatMailbox, chatSignals[0], chatSignals[1])
	chatTypes[version].Work(a.Router, w.workChat)
	a.Runtime.Middleware = append(a.Runtime.Middleware, hastenHandOver)
}

// hastenHandOver shortens the snooze of a job that needs a newer worker. A short Router.UnknownGrace would do that too,
// but also let a slow start dead-letter the job.
func hastenHandOver(next settle.Handler) settle.Handler {
	const defaultSnooze = 10 * time.Second
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		outcome := next(ctx, d)
		if outcome.Action() == settle.ActionSnooze && outcome.Delay() == defaultSnooze {
			return settle.Snooze(poll)
		}
		return outcome
	}
}

func (w *worker) workChat(ctx context.Context, j flowJob, d *settle.Delivery) error {
	w.saw("id", j, d.ID)
	_, err := job.Loop(ctx, "chat", chatCursor{}, func(ctx context.Context, before chatCursor) (chatCursor, bool, error) {
		after, value, err := receiveNext(ctx, j, before)
		if err != nil || value == nil {
			return before, true, err
		}
		w.journal.Record(history.Event{Kind: history.ChatReceived, Subject: j.String(), Count: after.Values, Note: *value})
		return after, after.Values < chatLength, w.reply(ctx, j, after.Values, w.runName(d))
	})
	return err
}

// receiveNext returns the next value of a chat, or nil after its timeout.
func receiveNext(ctx context.Context, j flowJob, c chatCursor) (_ chatCursor, value *string, err error) {
	var signals [len(chatSignals)]*string
	cases := []job.Case{chatMailbox.Into(&value)}
	for i, signal := range chatSignals {
		if !c.Signals[i] {
			cases = append(cases, signal.Into(&signals[i]))
		}
	}
	err = job.First(ctx, "next", j.ChatTimeout, cases...)
	for i, signal := range signals {
		if signal != nil {
			c.Signals[i] = true
			value = signal
		}
	}
	c.Values++
	return c, value, err
}

// reply runs the step of the job's version. It then sleeps, so that another run repeats the wait before it.
func (w *worker) reply(ctx context.Context, j flowJob, number int, run string) error {
	version := job.VersionOf(ctx)
	result, err := job.Step(ctx, fmt.Sprint("reply of version ", version), func(ctx context.Context) (string, error) {
		if w.Outdated {
			w.recordEffect(history.ChatOutdated, j, 0)
		}
		w.recordEffect(history.ChatReplied, j, version)
		ctxtime.Sleep(context.WithoutCancel(ctx), j.Work/chatLength)
		return run, nil
	})
	if err != nil {
		return err
	}
	w.saw(fmt.Sprint("reply ", number), j, result)
	return job.Sleep(ctx, "pause", time.Millisecond)
}
