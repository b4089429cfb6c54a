package driver

import (
	"context"
	"errors"
	"iter"
)

// Pipeliner is an Execer whose Batch takes no more round trips for many queries than for two.
type Pipeliner interface{ Pipelines() }

// Pipeline is an Execer that can send the queries of independent reads together. It is not safe for
// concurrent use.
//
// On PostgreSQL, it saves round trips in the checks of a queue's start and in the catalog reads of Migrate.
type Pipeline struct {
	Execer
	running *pipelinedRead // nil while queries are sent one by one
}

// pipelinedRead is a coroutine. It pauses at each query until the batch has the result, and then
// until the batch has ended, so it can also use the connection directly.
type pipelinedRead struct {
	resume func() (struct{}, bool)
	pause  func(struct{}) bool
	query  *Step // the one that it waits for, or nil
	rows   Rows  // the answer, unless the query failed or was not sent
	failed error // of the query
	result error
}

// Run calls reads, which query p, and returns the error of the first that fails. They take turns on
// one goroutine, and each batch has the next query of each. After a batch has failed, the remaining
// queries are sent one by one, so that each read gets only its own errors.
func (p *Pipeline) Run(ctx context.Context, reads ...func(context.Context) error) error {
	all := make([]*pipelinedRead, len(reads))
	for i, read := range reads {
		r := new(pipelinedRead)
		var stop func()
		r.resume, stop = iter.Pull(func(yield func(struct{}) bool) {
			r.pause = yield
			r.result = read(ctx)
		})
		defer stop()
		all[i] = r
	}
	for _, more := p.Execer.(Pipeliner); more; {
		more = p.sendNext(ctx, all)
	}
	for _, r := range all {
		if r.resume(); r.result != nil {
			return r.result
		}
	}
	return nil
}

// sendNext sends the next query of each read in one batch, and reports whether to continue so.
func (p *Pipeline) sendNext(ctx context.Context, all []*pipelinedRead) bool {
	var steps []Step
	var waiting []*pipelinedRead
	for _, r := range all {
		if r.query == nil {
			p.advance(r)
		}
		if r.result != nil { // the later reads no longer matter
			break
		}
		if r.query == nil {
			continue
		}
		r.query.Rows = func(rows Rows) error {
			r.rows = rows
			p.advance(r)
			return nil
		}
		steps = append(steps, *r.query)
		waiting = append(waiting, r)
	}
	if len(steps) < 2 {
		return false
	}
	err := p.Batch(ctx, steps)
	if err != nil && !errors.As(err, new(*StepError)) && waiting[0].query != nil { // it got no connection
		waiting[0].failed = err
	}
	return err == nil
}

// advance runs r until it pauses or ends.
func (p *Pipeline) advance(r *pipelinedRead) {
	p.running = r
	r.resume()
	p.running = nil
}

// Query implements Execer. The caller must close the rows before it does anything else.
func (p *Pipeline) Query(ctx context.Context, sql string, args ...any) (Rows, error) {
	r := p.running
	if r == nil {
		return p.Execer.Query(ctx, sql, args...)
	}
	r.query = &Step{SQL: sql, Args: args}
	r.rows = nil
	wanted := r.pause(struct{}{})
	r.query = nil
	switch {
	case !wanted:
		return nil, context.Canceled
	case r.failed != nil:
		return nil, r.failed
	case r.rows == nil:
		return p.Execer.Query(ctx, sql, args...)
	}
	return &pipelinedRows{r.rows, r}, nil
}

type pipelinedRows struct {
	Rows
	read *pipelinedRead // nil once closed
}

func (r *pipelinedRows) Close() error {
	err := r.Rows.Close()
	if read := r.read; read != nil {
		r.read = nil
		read.pause(struct{}{})
	}
	return err
}
