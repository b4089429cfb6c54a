// Package sqlq describes job queues that are stored in SQL tables. The packages postgres, mysql
// (also for MariaDB) and sqlite open a database and return queues for these descriptions.
//
// # A first queue
//
// Package app creates the table, and consumes its queues with retries and a dead-letter queue:
//
//	db, err := sqlite.Open("app.db", sqlite.Options{})
//	a := app.New(db, app.Config{})
//	emails := a.Queue("emails", 8) // 8 workers
//	Welcome.Handle(a.Router, func(ctx context.Context, e Email, d *settle.Delivery) settle.Outcome {
//		if err := send(ctx, e); err != nil {
//			return settle.Retry(err)
//		}
//		return settle.Ack()
//	})
//	err = a.Migrate(ctx)
//	_, err = Welcome.Enqueue(ctx, emails, Email{To: "ann"})
//	err = a.Run(ctx)
//
// One table can hold many queues, called groups. A [Queue] is both a [settle.Publisher] and a
// [settle.Source]. The app's table is described by [Jobs], which adds priorities, completed jobs and
// the job record to the basic table of [Standard].
//
// Delivery is at-least-once. The database packages add In, which enqueues in your
// transaction, and HandleTx, which commits a handler's writes together with its ack.
//
// # Claims
//
// A consumer claims a row before it runs the handler. By default the claim is a [Lease], a
// visibility timeout that is renewed while the handler runs. [RowLock] and [AdvisoryLock] use
// database locks instead. An ack deletes the row, unless the table has a ProcessedAt column.
//
// # Existing tables
//
// A [Table] maps any table's columns to roles. An id and a payload are required, and the default
// [Lease] also needs LockedUntil. Each further column enables a feature:
//
//	tasks := db.Queue(sqlq.Table{
//		Name: "tasks", ID: "task_id", Payload: "body",
//		Attempt: "tries", RetryAfter: "run_at", LockedUntil: "busy_till",
//	})
//
// [Statements] replaces the built-in SQL, and [Migrations] exports the schema to a migration tool.
//
// # Dead letters
//
// If the table has a Group column, Options.DeadLetter names a group, and a dead letter stays in the
// table under that group. Otherwise, or with the prefix "table:", it names another table with the
// same columns, and the row moves there in one transaction. Package deadletter lists and redrives
// these rows.
//
// The packages outbox, inbox, schedule, batch and control build on the same databases. Package engine
// is for implementing another database.
//
// # Rejected messages
//
// A message that the table cannot store fails with a permanent error. Typical causes are:
//
//   - a field without a column, such as Delay in a table without RetryAfter;
//   - a NUL byte or invalid UTF-8 in a key, id, queue name or header;
//   - a value that does not fit its column, or a body that is not JSON in a JSON column;
//   - headers beyond the limits of [settle.Message];
//   - a constraint or trigger that rejects or discards the row.
//
// A deferred constraint rejects the commit. Publish then commits the messages in smaller groups until
// only the violating ones fail. If the constraint relates the messages of a call to each other,
// publish them in your own transaction.
//
// In your transaction, a publisher uses a savepoint only if the table has a constraint or trigger
// that could reject a row. It reloads the table's definition when an insert fails. On PostgreSQL, the
// first transaction after you add a constraint or change a column type may be aborted; the next one
// works.
//
// # Batch inserts and group commit
//
// A call inserts many rows per statement, and needs memory in proportion to its messages. Each
// message gets a statement of its own in these cases:
//
//   - It has a unique key, and the call has fewer than eight keys of that kind or repeats the key.
//     In a queue on PostgreSQL, keys with the default scope and without Unique.For are exempt.
//   - Its Unique.Replace or UniqueWhileWaiting key belongs to a job that has started.
//   - It has Unique.For in an outbox, or a new such key in your transaction on MySQL or MariaDB.
//   - The database generates the outbox's ids.
//   - On PostgreSQL, the table has a rule or a BEFORE INSERT row trigger.
//   - On MySQL and MariaDB, Enqueue needs ids and a BEFORE INSERT trigger may exist.
//   - On SQLite, it has a unique key, or the table has an ON CONFLICT clause or a trigger whose text
//     contains INSERT.
//
// If another transaction takes or frees one of the keys during the call, the messages are repeated one
// by one. The caller gets no error, but PostgreSQL logs one: a duplicate key, "could not obtain lock", or
// "a unique key has changed". A message that takes its key from one that has expired, or that ends during
// the call, can follow in a second transaction.
//
// A call starts immediately unless several commits are already running (one on SQLite). It then joins
// the next group, which starts within 50 ms. If the database rejects a group, each call runs again
// alone. Middleware sees each call with its own context, but a driver's tracer sees a shared
// transaction without context values. Group commit has these exceptions:
//
//   - A call commits alone if it has a unique key, sets a text row id, addresses several queues or
//     exceeds 32 KiB.
//   - On MySQL and MariaDB, no commits are shared in a table with an insert trigger, a foreign key or
//     a custom unique index. The account also needs the TRIGGER privilege on the table, without which
//     it cannot see that there is no trigger.
//   - If a trigger or constraint makes one row wait for a lock on PostgreSQL, its group splits up
//     after 100 ms. After you add a trigger or constraint, restart publishers so that they take it
//     into account.
//
// # Unique jobs
//
// [settle.UniqueWhileWaiting] needs the SELECT and UPDATE privileges, and with [AdvisoryLock] an
// Attempt column. Publish through a queue with the consumers' Form. If they use [RowLock] anyway, a
// publish waits for the running handler.
//
// A job that Unique.Replace overwrites keeps its row id and Delivery.Published. Unique.MaxWait needs
// the CreatedAt column.
//
// A job that supersedes a running one is deferred by 200 ms at a time, which spends no attempt. The old
// job meanwhile shows a unique key that starts with "superseded".
//
// # Cancelling a running job
//
// A consumer checks the rows that have run for half a second, with one query a second (on SQLite, one
// per row). With a lease and a custom claim, it notices a cancellation at the next renewal. On
// SQLite, a HandleTx handler holds the only write lock, so Cancel takes effect only after that
// handler has returned.
//
// To hold back the next job with the same unique key, Cancel inserts a row into the group
// "QUEUE/unique". That needs the Group column, and the same columns and claim as a superseding job.
// If the database rejects the row, for example for lack of the INSERT privilege, Cancel fails. With
// an advisory lock, the row expires after 5 s if no consumer is running the job.
//
// With a row lock or FIFO, Cancel leaves a request in the group "QUEUE/cancel". CancelIn never waits,
// and returns [ErrInFlight] instead.
//
// # Outages
//
// After a restart of the server, pools reconnect and background work resumes within 15 s. If the
// server is slow, the timeout of a settlement doubles with each try, up to 15 s. Calls wait for an
// exhausted pool until their context ends. At the server's connection limit, the pools of Open close
// idle connections, and inserts wait up to 30 s for one. CreateTable does not wait for an unavailable
// database.
//
// An idle consumer only reads, so it gets no error from a demoted server. On PostgreSQL 14 and later
// it notices anyway, because the server announces that it is read-only. On MySQL and MariaDB it moves
// when its connection is replaced, after three minutes at most. On PostgreSQL 13 it moves after
// pool_max_conn_lifetime, one hour by default.
//
// settle.IsPermanent is true only if the error is known to be about the message: a constraint, an
// invalid or oversized value, or an exception raised by a trigger. Unknown and generic codes are not
// permanent. These include MySQL's 1105 (Aurora's zero-downtime patching), 3796 to 3798 (group
// replication) and PostgreSQL's class XX.
//
// The server ends a transaction of settle after 10 s without a statement. That limit is shorter for
// leases under 30 s, and grows to at most 30 s while the database is slow. A stricter setting of the
// session stays in effect. On PostgreSQL, the limit is lifted while a statement of more than 64 KB is
// sent.
//
// # If the database's clock steps
//
// After a step back:
//
//   - Recent jobs and outbox records wait for the clock, and new ones overtake them, even with FIFO.
//   - Running jobs continue, but those of a crashed worker wait for the clock.
//   - Schedules wait for the clock and are listed as a problem, so no instant repeats.
//   - Timed pauses, unique windows, expiry and retention last longer.
//
// After a step forward:
//
//   - Delays, timed pauses, unique windows, expiry and retention end early.
//   - Leases and permits end, so running jobs can run twice or exceed a limit.
//   - The skipped instants of a schedule count as missed.
//
// # Keeping completed rows
//
// Once a [Standard] table has ProcessedAt, its completed rows are hidden from workers with the previous
// [Table]. Hiding a row changes its retry_after and expires_at, so read the original times with Get.
// Rows are not hidden if:
//
//   - a custom table has neither the job record nor the standard names for its RetryAfter, Headers and
//     Cause columns;
//   - the queue has a custom Statements.Ack or Drop;
//   - the table is partitioned on PostgreSQL, or retry_after is a MySQL TIMESTAMP;
//   - a constraint, a trigger or a missing privilege restricts retry_after.
//
// With a migration tool, use the SQL of Diff instead of steps 7 to 12 if they fail on SQLite, or if you
// add Priority to a table that has the job record. On SQLite, reverting these steps deletes the
// completed jobs.
//
// # Limits of special set-ups
//
//   - Superseding a running job needs the RetryAfter column, a text Unique column of at least 50
//     characters, and the built-in claim. Otherwise the old job continues as with UniqueWhileWaiting.
//   - Unique.For needs the Group and RetryAfter columns, and a table that does not reroute rows.
//     UniqueWhileKept also needs Attempt and Headers, and the SELECT and UPDATE privileges.
//     With neither, a unique key cannot be combined with Expires under a [RowLock].
//   - A custom claim that returns more than :limit rows is rolled back. On SQLite, write LIMIT +:limit,
//     which avoids preparing the statement again. After an outage longer than the lease, a custom claim
//     may return a row that the same process is still handling.
//   - In a FIFO queue without Attempt and a text Cause, a row that waits for its retry is reported as
//     running, and cannot be cancelled or rescheduled.
//   - In a table that keeps completed rows, use delays of at most 100 years. A row with a longer delay
//     can be mistaken for one whose ProcessedAt was reset.
//   - The first call in a caller's transaction needs a second pooled connection to find a table without
//     a Schema. If none is free, MySQL uses the transaction's database, and PostgreSQL rejects an
//     ambiguous name.
//   - On PostgreSQL, each further Unique.Replace of one key in a transaction is slower than the last,
//     so keep them to a few hundred.
//   - A search by key scans despite an index if the key has more than 10,000 rows. A search by argument
//     is slower for a value without ASCII characters, and for bodies over 64 KiB.
//   - If a PostgreSQL table gains its first trigger or constraint that can reject an ack while RowLock
//     consumers run, one batch may be handled twice.
//   - Without the job record, a cancelled row looks like an acked one. If a job is cancelled while it
//     runs, and the reply to its ack is lost, observers can therefore see a success.
//   - After you add a custom column to a table and its separate dead-letter table, restart the
//     consumers before you fill it, or a dead letter can lose its value.
package sqlq
