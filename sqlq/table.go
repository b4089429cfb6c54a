package sqlq

// Table describes one queue: its table, the role of each column, and how rows are claimed. Name, ID
// and Payload are required. An empty column name means that the table has no such column. Names are
// quoted, so they may contain any character.
type Table struct {
	// Schema is the table's schema, database or attached database. If it is empty, the connection's
	// default applies.
	Schema string
	// Name is the name of the table.
	Name string
	// ControlName replaces Schema and Name in the names of shared pauses and limits, which become
	// "ControlName/GroupValue". Set it if a table of another pool or tenant has the same names.
	ControlName string

	// ID is the primary key or a unique column.
	ID string
	// IDType is the SQL type of the ID column that CreateTable creates, such as "uuid", or
	// "binary(16)" on MySQL. The default is an auto-incrementing integer. Publish generates text,
	// UUID and binary ids if the column has no default.
	//
	// On MySQL and MariaDB, only AUTO_INCREMENT values can be read back, so Enqueue generates other
	// ids even if the column has a default. A trigger must not replace such an id. If a trigger sets
	// the id of a message with a unique key, its receipt has no id.
	IDType string
	// Payload holds the message body. NULL is an empty body.
	Payload string
	// NoPayload declares a table without bodies. Payload must then be empty.
	NoPayload bool
	// Group is the column that separates the queues of one table, and GroupValue is this queue's
	// value in it. Set both or neither.
	//
	// A consumer fails to start if GroupValue ends in "/unique" or "/cancel", which name internal groups.
	// So does one without a Group on a [Standard] table that has groups.
	Group, GroupValue string
	// Attempt holds the number of the row's next delivery, starting at 1. NULL and values below 1
	// count as 1. Without it, MaxAttempts is unavailable and deliveries have Attempt 0.
	// Counting stops at the column's maximum or at 2,147,483,647.
	Attempt string
	// RetryAfter holds when the row is due; NULL means immediately. In a dead letter it holds the
	// time of dead-lettering. Without it, a publish cannot be delayed, and a delayed retry waits in the
	// process. With a lock form or HandleTx, another process can run that retry immediately.
	RetryAfter string
	// LockedUntil holds the end of the lease. [Lease] requires it. The other forms skip rows that
	// are still leased, so the form can change in a rolling deploy.
	LockedUntil string
	// ProcessedAt holds when the row was acked or dropped. Such rows are kept until [Queue.Purge].
	// Without it, they are deleted immediately. On a [Standard] table, a completed row also gets a due
	// time in the far future, so that a process whose Table lacks ProcessedAt does not run it again.
	// If SQL sets the column back to NULL, the row runs again within a minute.
	//
	// A process also skips the rows that a processed_at column marks if its Table does not name the
	// column. This needs the RetryAfter, Headers and Cause names of sqlq.Standard, and one of these:
	// the job record, a claim index that involves processed_at, or the partial index
	// "<table>_processed" that CreateTable adds on PostgreSQL and SQLite. Otherwise the column counts
	// as your application's own. Such a process may read all completed rows of a queue to count its
	// delayed jobs.
	ProcessedAt string
	// Priority orders claims before the due time: highest first, NULL last.
	//
	// Messages with the same priority and delay are claimed in the order of publication, within a
	// call and across consecutive calls. That needs either ids that ascend, as generated integers do,
	// or ids that are not integers and a RetryAfter column that stores microseconds.
	Priority string
	// Headers holds the message's headers as a JSON object.
	//
	// It also stores ID, CorrelationID, Type, ContentType, ContentEncoding and ReplyTo. A table
	// without it drops ContentType, and rejects headers and the other fields.
	Headers string
	// Key holds the message's ordering key.
	Key string
	// Cause receives the error text of each retry, drop and dead letter, cut at 2,000 bytes.
	Cause string
	// Unique holds the message's unique key ([settle.Unique]), or NULL. It needs a unique index
	// over Group and this column. If the column does not exist yet, the queue works but rejects
	// messages with a unique key.
	//
	// A transaction that publishes a duplicate of a waiting job holds a shared lock on its row, or an
	// exclusive one with UniqueWhileWaiting or Replace. Two transactions that hold the shared lock and
	// then change that job get [ErrInFlight].
	Unique string
	// CreatedAt holds the insert time, which becomes Delivery.Published. If the column does not
	// exist yet, the queue works and warns at start. A migration that adds it leaves it NULL in
	// existing rows. On SQLite the added column has no default, so your own INSERTs must set it.
	CreatedAt string
	// ExpiresAt holds when the message expires ([settle.Message].Expires), or NULL. No handler
	// receives an expired message, and dead letters do not expire. If the column does not exist
	// yet, the queue works but rejects messages that expire.
	ExpiresAt string
	// Snoozes holds how often the message was snoozed ([settle.Snooze]), which becomes
	// Delivery.Snoozes. It is an integer that is nullable or has a default. Without it, snoozes work
	// but are not counted. If the column does not exist yet, the first snooze logs a warning.
	//
	// Retries keep the count, and a redrive resets it. Restart the consumers after you add the
	// column. With column-level grants, they need SELECT on it, and UPDATE to snooze.
	Snoozes string

	// FinalState, History, Result and Progress are the nullable text columns of the job record, which
	// [Info] returns. Set all four or none. The record requires [Lease], Attempt and ProcessedAt, and
	// excludes Statements. If the columns do not exist yet, the queue works and warns at start.
	FinalState, History, Result, Progress string
	// Steps holds the results of a job's durable steps. It requires the job record.
	Steps string
	// Batch holds the id of the batch that a job belongs to, or NULL. It requires the job record.
	Batch string

	// Reroutes declares that a trigger or rule stores new rows itself, so that an INSERT may report
	// no row. Such a message then counts as published, even if it was discarded. Without Reroutes, it
	// counts as published only if the trigger or rule has written a row, which takes two more queries
	// to find out. Otherwise publishing it fails with a permanent error.
	//
	// Without Reroutes, the error matches [settle.ErrUnconfirmed] in two cases:
	//
	//   - The trigger was created after the publisher read the table. The publisher then reads the
	//     table again.
	//   - A PostgreSQL trigger has an exception handler that discards the row, and the transaction
	//     has already written to the destination. Publish one message per transaction to such a
	//     table.
	//
	// Reroutes is required if the trigger's own text shows no write, such as an INSERT, EXECUTE or PERFORM.
	// Without it, the writes of a second trigger, such as an audit trigger, are not counted; on SQLite that
	// takes a count(*) of the destination tables. A discarded message can still look published if:
	//
	//   - PostgreSQL cannot count the rows, because they go to a foreign table or track_counts is off;
	//   - on PostgreSQL, both triggers write through functions or dynamic SQL;
	//   - on SQLite, there is a second trigger and the first reroutes with UPDATE or REPLACE;
	//   - a called function writes rows and rolls them back.
	Reroutes bool

	// FIFO delivers the rows of each key in order and one at a time, across all processes. Rows
	// with a NULL key are unordered. Without a Key column, the whole queue is one sequence.
	//
	// A row stays first until it is finished, so its key waits during a backoff, a snooze or a sleep.
	//
	// A row that waits in this way is reported as delayed, and the rows behind it as ready. Its Cause column then
	// starts with a mark such as "[waiting for attempt 2]", which a snooze writes in place of the last error.
	// With custom SQL, Statements.Retry or Release runs for such a row, and Statements.RetryAfter does not.
	// With Runs, the rows that were claimed together with it still reach the handler.
	//
	// FIFO requires [Lease] and excludes Priority. RetryAfter, if set, must be NOT NULL.
	FIFO bool
	// Runs lets one claim of a FIFO queue take several consecutive rows of a key. The key's other
	// rows wait until all of these are settled. The consumer must keep the order of the rows it
	// receives.
	Runs bool

	// Form selects how a claimed row is held. The default is Lease{}.
	Form Form
	// ClaimAhead is how many rows a consumer claims in addition to those that its workers can start.
	// A worker then takes its next row without waiting for the database, which raises the throughput
	// of short handlers.
	//
	// With the default of 0 and [settle.Options].MaxCrashes, a consumer with a backlog of short jobs claims
	// those that it will start in the next 10 to 20 ms, and at least one per worker. It releases them if the
	// handlers become slow. That excludes SQLite, FIFO and batches, and a Prefetch of Workers turns
	// it off. A positive value applies to every backlog, and its rows wait however long the handlers take.
	//
	// Waiting rows are leased: other processes cannot take them, rows of a higher priority cannot
	// overtake them, and without MaxCrashes a crash costs each one an attempt. A graceful shutdown
	// releases them.
	//
	// ClaimAhead requires [Lease], and on SQLite it excludes HandleTx. A waiting row holds no connection
	// or transaction. An explicit [settle.Options].Prefetch must leave room for it.
	//
	// Start with a value of Options.Workers. A row whose attempt limit is 1, or whose last run was
	// interrupted, is claimed only for an idle worker. Without MaxCrashes, so is every later attempt, and
	// the process claims nothing ahead while it runs. Crashes thus cost a waiting row at most one attempt.
	// A waiting row counts as running.
	ClaimAhead int
	// FairBy makes tenants take turns while the queue has a backlog, so that one tenant's jobs do not delay
	// the others. It names the field that identifies a tenant: "key", "type", or "header:" and a header's
	// name. The default of "" starts the oldest job first. In an app, use its option FairBy.
	//
	// FairBy requires [Lease] and the built-in claim, and excludes FIFO. It changes nothing that is stored.
	FairBy string
	// FairWeights gives the busy tenants of FairBy shares of the starts in proportion to their weights, which
	// range from 1 to 1000. A tenant that is not listed has the weight 1. In an app, use its option
	// FairWeights, whose documentation has the details.
	FairWeights map[string]int
	// Statements replaces parts of the built-in SQL.
	Statements Statements
	// Events defines custom outcomes by name. If a handler returns [settle.Event], that event's SQL
	// runs instead of the ack. :id is the row id, and every other parameter is an argument from the
	// handler.
	//
	//	Events: map[string][]string{"archived": {
	//		"INSERT INTO archive (id, payload, reason) SELECT id, payload, :reason FROM jobs WHERE id = :id",
	//		"DELETE FROM jobs WHERE id = :id",
	//	}}
	//
	// The statements run in order in one transaction, with HandleTx in the handler's. They run only
	// while the delivery holds the row, so they need no fence.
	//
	// The SQL must remove the row from the queue, by deleting it, changing its group or setting
	// ProcessedAt. Otherwise, or if the first statement changes no row, the settlement is rejected.
	Events map[string][]string
}

// Standard returns the recommended table under the given name. Its columns are id, payload,
// attempt, retry_after, locked_until, headers, msg_key, cause, unique_key, created_at, expires_at
// and snoozes. If group is not empty, a column named queue holds it.
//
// The table supports every [Form]. Set further fields, such as Priority or ProcessedAt, before you
// create the queue. [Jobs] is the preset for background jobs.
func Standard(name, group string) Table {
	t := Table{
		Name: name, ID: "id", Payload: "payload", Attempt: "attempt", RetryAfter: "retry_after",
		LockedUntil: "locked_until", Headers: "headers", Key: "msg_key", Cause: "cause", Unique: "unique_key", CreatedAt: "created_at", ExpiresAt: "expires_at",
		Snoozes: "snoozes", Form: Lease{},
	}
	if group != "" {
		t.Group = "queue"
		t.GroupValue = group
	}
	return t
}

// Jobs returns the recommended table for background jobs. It is a [Standard] table that also has
// priorities, keeps completed jobs, and records the final state, attempts, result and progress of each
// job. The additional columns are priority, processed_at, final_state, history, result, progress,
// steps and batch_id.
//
// The table requires the [Lease] form. Completed jobs are kept until a [Retention] deletes them. For
// a FIFO queue, clear Priority.
func Jobs(name, group string) Table {
	t := Standard(name, group)
	t.Priority = "priority"
	t.ProcessedAt = "processed_at"
	t.FinalState = "final_state"
	t.History = "history"
	t.Result = "result"
	t.Progress = "progress"
	t.Steps = "steps"
	t.Batch = "batch_id"
	return t
}
