package app

import (
	"context"
	"errors"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// DeleteJobs deletes the jobs that match a filter from every queue of the app's table, including the queues
// that only other processes use. An empty f.State stands for every state, and an empty filter is an error. If
// a matching job is running, DeleteJobs deletes the others, and returns an error that matches
// [sqlq.ErrInFlight]. See [engine.Queue.DeleteJobs] for the details.
//
// DeleteJobs also covers the separate dead-letter tables of this app's queues. Name that of another process
// in f.DeadLetter. It works without Run.
//
// Without a State, an ID or a RowID, it also scans each outbox that was created with the app's database handle,
// and empties the finished records that match. If a match is unsent, the error matches outbox.ErrUnsent; see
// outbox.Box.Erase. Finally, it calls a.Control.EraseJobData.
func (a *App[Q]) DeleteJobs(ctx context.Context, f sqlq.JobFilter) (sqlq.JobResult, error) {
	r, err := a.deleteJobs(ctx, nil, f)
	if err == nil && f.State == "" && f.ID+f.RowID == "" {
		err = a.Control.EraseJobData(ctx)
	}
	return r, err
}

// DeleteJobsIn is like [App.DeleteJobs], but runs in the caller's transaction, such as postgres.Tx(tx). After
// [sqlq.ErrInFlight], the transaction remains usable. After any other error, roll back.
//
// It leaves the control table, whose rows no transaction may keep locked. Call a.Control.EraseJobData after
// the commit.
func (a *App[Q]) DeleteJobsIn(ctx context.Context, tx engine.Execer, f sqlq.JobFilter) (sqlq.JobResult, error) {
	if tx == nil {
		return sqlq.JobResult{}, errors.New("app: DeleteJobsIn: the transaction is nil; pass one, or use DeleteJobs")
	}
	return a.deleteJobs(ctx, tx, f)
}

func (a *App[Q]) deleteJobs(ctx context.Context, tx engine.Execer, f sqlq.JobFilter) (sqlq.JobResult, error) {
	if a.invalidPrefix != nil {
		return sqlq.JobResult{}, a.invalidPrefix
	}
	return engine.NewQueue(a.db.Database(), a.table).DeleteTableJobs(ctx, tx, f, a.ownGroups())
}

// ownGroups returns the queues that this app consumes, and where they dead-letter.
func (a *App[Q]) ownGroups() action.Groups {
	groups := action.Groups{Consumed: make(map[string]bool), Owners: make(map[string][]string)}
	if name := a.batches.options.DeadTable; name != "" {
		groups.Owners[tableprefix.DeadLetter+name] = nil
	}
	a.queuesMu.Lock()
	defer a.queuesMu.Unlock()
	for name, c := range a.queues {
		groups.Consumed[name] = true
		if c.deadLetter != settle.NoDeadLetter {
			groups.Owners[c.deadLetter] = append(groups.Owners[c.deadLetter], name)
		}
	}
	return groups
}
