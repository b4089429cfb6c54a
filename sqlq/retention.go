package sqlq

import (
	"log/slog"
	"time"
)

// Retention sets how long a queue keeps its processed rows and its dead letters. Pass it to the
// queue's Retention method, and add the result to a runtime:
//
//	rt.Add(emails.Retention(sqlq.Retention{KeepDead: 30 * 24 * time.Hour, DeadLetter: "emails.dead"}))
//
// At least one of KeepProcessed and KeepDead must be set. Ages use the database's clock.
//
// The service needs the SELECT, UPDATE and DELETE privileges. An invalid setting or a missing table
// stops Run with a *settle.ConfigError, and a missing index causes a warning. Later failures are
// retried and listed in Runtime.Symptoms. They do not fail Runtime.Ready.
//
// Each purge continues where the previous one ended. Every 60th starts at the beginning, or one per
// hour if that is sooner. It deletes the rows that were locked, or belonged to an unfinished batch.
//
// A row that a foreign key or trigger protects is skipped and reported, and the other rows are
// deleted. After every 1,000 deletions that the database rejects with an error, the purge pauses for
// up to a minute.
type Retention struct {
	// KeepProcessed is how long a row is kept after it was acked or dropped. It requires
	// Table.ProcessedAt. Zero keeps processed rows indefinitely.
	KeepProcessed time.Duration
	// KeepDead is how long a dead letter is kept after it was dead-lettered. It requires DeadLetter
	// and Table.RetryAfter. Zero keeps dead letters indefinitely.
	//
	// The age comes from the RetryAfter column. A custom Statements.DeadLetter must write the current
	// time to it, as in retry_after = now(), or the service does not start. Rows that were never
	// attempted, are delayed or leased, or have no time are kept.
	KeepDead time.Duration
	// DeadLetter names the dead-letter queue, as in [settle.Options].DeadLetter. To protect live
	// queues, a name that does not end in "dead", "dlq" or "dead-letters" must be the DeadLetter of
	// a subscription to this queue in the same process.
	DeadLetter string
	// Every is the interval between purges. The default is one minute, or the shorter age if that
	// is less, but at least one second.
	Every time.Duration
	// Logger receives the number of deleted rows, and failures. The default is the runtime's Logger.
	Logger *slog.Logger
}
