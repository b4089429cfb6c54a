// Package sqlq describes job queues that are stored in SQL tables. The packages postgres, mysql
// (also for MariaDB) and sqlite open a database and return queues for these descriptions.
//
// # A first queue
//
// [Standard] describes a basic table. [Jobs] adds priorities, completed jobs and the job record, and is
// recommended for background jobs. One table can hold many queues, called groups:
//
//	db, err := sqlite.Open("app.db", sqlite.Options{})
//	emails := db.Queue(sqlq.Standard("jobs", "emails"))
//	err = emails.CreateTable(ctx)
//
// A [Queue] is both a [settle.Publisher] and a [settle.Source]:
//
//	err = emails.Publish(ctx, settle.Message{Body: body, Delay: time.Minute})
//	rt.Handle(emails, handler, settle.Options{MaxAttempts: 5, DeadLetter: "emails.dead"})
//
// Delivery is at-least-once. The database packages add PublishTx, which enqueues in your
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
// A [Table] maps any table's columns to roles. Only an id and a payload are required, and each
// further column enables a feature:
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
package sqlq
