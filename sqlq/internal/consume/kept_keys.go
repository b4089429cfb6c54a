package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file has what a consumer does for messages with the scope UniqueWhileKept.

// ErrKeptWithDeadTable is the error of such a message in a queue whose dead letters move to another table.
var ErrKeptWithDeadTable = fmt.Errorf("%w: UniqueWhileKept needs dead letters in the job's own table, where a job keeps its key; "+
	"remove Options.DeadLetter, or name a group", errors.ErrUnsupported)

// UsesDeadTable reports whether this process has an open session on the queue that moves dead letters to another table.
func UsesDeadTable(db *database.Database, queue schema.QueueKey) bool {
	shared, isKnown := database.KnownShared(db)
	return isKnown && slices.ContainsFunc(registryOf(shared).hub.sessions(queue), (*core).hasDeadTable)
}

func (s *core) hasDeadTable() bool {
	_, isTable := schema.DeadTarget(&s.queue.Table, s.reg.DeadLetter)
	return isTable && s.reg.DeadLetter != ""
}

// claimedKept handles the claim of such a message. The first one starts the sweep of stale holds, so that other queues
// send no statement for it.
func (s *core) claimedKept(r *row) {
	if s.hasDeadTable() {
		r.MarkMalformed(settle.Permanent(ErrKeptWithDeadTable))
	}
	s.tasks.startOne(&s.sweepsHolds, func(ctx context.Context) {
		chore.Chore{
			Every: expireAfter * s.queue.DB.Poll, Logger: s.reg.Logger, Quiet: s.queue.DB.Unavailable, // claims report an outage
			Name: "deleting the unique keys of deleted jobs", Effect: "the table keeps a row for each, but the keys are free",
		}.Run(ctx, func(ctx context.Context, _ *chore.Round) error { return s.queue.SweepHolds(ctx) })
	})
}
