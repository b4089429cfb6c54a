package batch

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file carries values from the context of Create, such as a tenant or a trace, to the batch's
// completion jobs.
//
// Publish middleware runs twice for these jobs. The real run happens when the batch finishes, because
// a middleware may sign the job, which by then includes the batch's status. The context of Create no
// longer exists at that time. Create therefore does a dry run first. If a middleware reads a value from
// the context during the dry run, its changes to the job are stored with the batch.

// watchedContext records whether a value was read from it.
type watchedContext struct {
	context.Context
	read atomic.Bool
}

func (c *watchedContext) Value(key any) any {
	value := c.Context.Value(key)
	if _, internal := value.(context.Context); value != nil && !internal { // package context looks up its parents
		c.read.Store(true)
	}
	return value
}

// errDryRun is what middleware gets from next in Create, so that it reports no success.
var errDryRun = settle.Permanent(fmt.Errorf("batch: dry run for the headers of completion jobs; skip it with settle.IsDryRun: %w", context.Canceled))

// beginDryRun returns middleware that passes run to all later middleware.
func beginDryRun(run *hook.DryRun) settle.PublishMiddleware {
	return func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			return next(hook.WithDryRun(ctx, run), to, msgs)
		}
	}
}

// endDryRun returns middleware that turns a success into errDryRun, and cancels run to stop retries.
// A caller that retries anyway gets nil, because it might never stop otherwise.
func endDryRun(run context.Context, cancel context.CancelCauseFunc) settle.PublishMiddleware {
	return func(next settle.PublishFunc) settle.PublishFunc {
		var ended atomic.Bool
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			if ended.Load() {
				return nil
			}
			err := next(ctx, to, msgs)
			if err != nil && run.Err() == nil {
				return err // later middleware has failed, and a retry may succeed
			}
			ended.Store(true)
			cancel(errDryRun)
			return errDryRun
		}
	}
}

// through calls publish through all the middleware. It inserts afterEach after each middleware.
func (s *store) through(ctx context.Context, all []settle.PublishMiddleware, msgs []settle.Message, afterEach func(passed []settle.Message, next func() error) error, publish settle.PublishFunc) error {
	if len(msgs) == 0 {
		return nil
	}
	var chain []settle.PublishMiddleware
	for _, middleware := range all {
		chain = append(chain, func(next settle.PublishFunc) settle.PublishFunc {
			return middleware(func(ctx context.Context, to settle.Place, passed []settle.Message) error {
				if len(passed) != len(msgs) {
					return next(ctx, to, passed) // the publish fails
				}
				return afterEach(passed, func() error { return next(ctx, to, passed) })
			})
		})
	}
	return settle.PublishThrough(settle.WithServer(ctx, s.db.Server), chain, s.jobs.Place(), msgs, publish)
}

// captureContext adds to the completion jobs what the middleware derives from ctx. It stores nothing
// if the middleware fails, which may succeed with the status and the service's context.
func (s *store) captureContext(ctx context.Context, d *definition) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	run := new(hook.DryRun)
	chain := []settle.PublishMiddleware{beginDryRun(run)}
	for _, middleware := range s.db.Middleware {
		chain = append(chain, middleware, endDryRun(ctx, cancel)) // after each, because one may hide the error
	}
	watched := &watchedContext{Context: ctx}
	before := cloneMessages(d.messages)
	carrying := cloneMessages(d.messages)
	carried := make([][]string, len(d.messages))
	var dependent, rewritten bool
	compare := func(after []settle.Message, next func() error) error {
		for _, m := range after {
			run.Add(m.Type, m.Body)
		}
		if watched.read.Swap(false) {
			dependent = true
			for i, m := range after {
				for name, value := range m.Headers {
					if !reflect.DeepEqual(value, before[i].Headers[name]) {
						setHeader(&carrying[i], name, value)
						carried[i] = append(carried[i], name)
					}
				}
				m.Headers = before[i].Headers
				rewritten = rewritten || !reflect.DeepEqual(m, before[i])
			}
		}
		before = cloneMessages(after)
		return next()
	}
	reached := false // the end of the chain, without an error
	err := s.through(watched, chain, cloneMessages(d.messages), compare, func(_ context.Context, _ settle.Place, msgs []settle.Message) error {
		if !dependent {
			reached = true
			return nil
		}
		captured := slices.Clone(d.completions)
		for i, m := range msgs {
			c := &captured[i]
			prepared, err := s.newCompletion(c.Trigger, m)
			if err == nil && !rewritten {
				*c, err = s.newCompletion(c.Trigger, carrying[i])
			}
			if err != nil {
				return settle.Permanent(err)
			}
			c.Carried = carried[i]
			c.Prepared = &prepared
			c.Rewritten = rewritten
		}
		d.completions = captured
		reached = true
		return nil
	})
	if err != nil && !reached { // no warning: correct middleware may reject a job that has no status yet
		s.logger(ctx).Debug("batch: middleware rejected the dry run; completion jobs get no headers from the context", "error", err)
	}
}

// enqueueCompletions inserts the completion jobs of a finished batch. It uses the prepared jobs if
// the middleware cannot repeat its work without the creator's context.
func (s *store) enqueueCompletions(ctx context.Context, tx engine.Execer, jobs []completion, st *Status) error {
	msgs, err := messagesOf(jobs, st)
	if err != nil || len(jobs) == 0 {
		return err
	}
	if jobs[0].Prepared == nil { // all jobs of a batch agree in Prepared and Rewritten
		return s.insertCompletions(ctx, tx, st.ID, msgs)
	}
	if jobs[0].Rewritten {
		return s.enqueuePrepared(ctx, tx, jobs, st)
	}
	attempted := false // an insert
	orPrepared := func(err error) error {
		if err == nil || attempted {
			return err
		}
		attempted = true
		s.logger(ctx).Debug("batch: middleware rejected completion jobs; using those prepared by Create", "error", err)
		return s.enqueuePrepared(ctx, tx, jobs, st)
	}
	restore := func(passed []settle.Message, next func() error) error {
		for i, c := range jobs {
			for _, name := range c.Carried {
				setHeader(&passed[i], name, msgs[i].Headers[name])
			}
		}
		return orPrepared(next()) // so that earlier middleware, such as telemetry, sees the real result
	}
	return orPrepared(s.through(ctx, s.db.Middleware, cloneMessages(msgs), restore, func(ctx context.Context, _ settle.Place, passed []settle.Message) error {
		attempted = true
		return s.insertCompletions(database.WithoutMiddleware(ctx), tx, st.ID, passed)
	}))
}

// enqueuePrepared inserts completion jobs as the middleware left them in Create, plus their status.
func (s *store) enqueuePrepared(ctx context.Context, tx engine.Execer, jobs []completion, st *Status) error {
	prepared := make([]completion, len(jobs))
	for i, c := range jobs {
		prepared[i] = *c.Prepared
	}
	return s.enqueueCompletions(database.WithoutMiddleware(ctx), tx, prepared, st)
}

func cloneMessages(msgs []settle.Message) []settle.Message {
	msgs = slices.Clone(msgs)
	for i := range msgs {
		msgs[i].Headers = msgs[i].Headers.Clone()
	}
	return msgs
}

// setHeader replaces the headers of m with a changed copy, because a middleware may share them.
func setHeader(m *settle.Message, name string, value any) {
	m.Headers = m.Headers.Clone()
	if m.Headers == nil {
		m.Headers = settle.Headers{}
	}
	m.Headers[name] = value
}
