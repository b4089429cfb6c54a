package schema

import (
	"fmt"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file has the parts of job batches that package batch shares with the engine.

// BatchTables returns the names of the tables that store the batches of a job table. They are in
// the job table's schema. The names are fixed, so that retention and redrives need no setting.
func BatchTables(jobs string) (batches, parts string) {
	return jobs + "_batches", jobs + "_batch_parts"
}

// AmongBatches returns the condition that a column has one of the ids of batches, and its parameter :among.
func AmongBatches(d Dialect, column string, ids []string) (string, Args) {
	values := make([]any, len(ids))
	for i, id := range ids {
		values[i] = id
	}
	args := Args{"among": d.List(values)}
	switch d.Name() {
	case "postgres":
		return column + " = ANY(CAST(:among AS text[]))", args
	case "mysql":
		return column + " IN :among", args
	}
	return column + " IN (SELECT value FROM json_each(:among))", args
}

// BatchTx is a transaction whose published messages become members of a batch. It lives for one
// call of PublishIn or EnqueueIn.
type BatchTx struct {
	driver.Execer
	ID    string
	Added map[string]int64 // receives the number of inserted rows, by group
}

// The outcomes of a member that are not the final state of a job.
const (
	MemberPending sqlq.FinalState = "pending"
	MemberUnknown sqlq.FinalState = "unknown"
)

// IsLiveMember returns the condition that an unprocessed member t is not a dead letter. parts is the quoted
// name of that table. The condition ignores the final state, because a stored dead letter may lack it, and
// a redriven row may still have it. A dead letter has had an attempt, has no lease, and is not in a queue
// of its batch.
func IsLiveMember(l *Layout, parts string) string {
	if !l.Has(RoleGroup) {
		return "1 = 1"
	}
	inQueue := fmt.Sprintf("(SELECT 1 FROM %s AS p WHERE p.batch_id = t.%s AND p.queue = t.%s LIMIT 1) IS NOT NULL", parts, l.Q(RoleBatch), l.Q(RoleGroup))
	now := l.d.Now(l.Column(RoleLockedUntil)) // a custom event may leave an expired lease behind
	return fmt.Sprintf("(t.%s <= 1 OR t.%s > %s OR %s)", l.Q(RoleAttempt), l.Q(RoleLockedUntil), now, inQueue)
}

// MemberOutcome returns an expression for how a member t of the job table has ended. value returns the SQL
// for each outcome. A processed row that says "dead" was redriven and then handled without a record, so
// its outcome is unknown. So is that of a dead letter that a consumer has processed: it is outside the
// batch's queues, and has had two attempts.
func MemberOutcome(l *Layout, parts string, value func(sqlq.FinalState) string) string {
	live := IsLiveMember(l, parts)
	text := fmt.Sprintf("CASE WHEN t.%s IS NULL THEN CASE WHEN %s THEN %s ELSE %s END", l.Q(RoleProcessedAt), live, value(MemberPending), value(sqlq.FinalDead))
	text += fmt.Sprintf(" WHEN t.%s > 2 AND (%s) IS NOT TRUE THEN %s", l.Q(RoleAttempt), live, value(MemberUnknown))
	for _, final := range []sqlq.FinalState{sqlq.FinalSucceeded, sqlq.FinalDropped, sqlq.FinalExpired, sqlq.FinalCancelled} {
		text += fmt.Sprintf(" WHEN t.%s = '%s' THEN %s", l.Q(RoleFinalState), final, value(final))
	}
	return fmt.Sprintf("%s ELSE %s END", text, value(MemberUnknown))
}

// ErasedPart begins the key of a part that stands for erased members. Their outcome, a space and a unique
// suffix follow. Its queue is empty, and its number is negative.
const ErasedPart = "erased "
