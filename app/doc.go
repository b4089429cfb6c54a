// Package app assembles a service that runs jobs or consumes messages, with safe defaults.
//
//	a := app.New(db, app.Config{}) // PostgreSQL, MySQL, MariaDB or SQLite
//	emails := a.Queue("emails", 8) // 8 workers
//	Welcome.Work(a.Router, sendWelcome)
//	a.Schedule("digest", schedule.Cron("0 7 * * *", "UTC"), emails, Digest.Periodic(nil))
//	mux.Handle("/settle/", a.UI())
//	err := a.Migrate(ctx)
//	err = a.Run(ctx)
//
// A consumer of RabbitMQ, Kafka or Pulsar needs no database:
//
//	a := app.NewWithoutDB(app.Config{})
//	a.Consume(broker.Jobs("orders"), 8, settle.JSON(ship))
//	err := a.Run(ctx)
//
// # Adding a queue
//
// Use [App.Queue] for jobs in your database, [App.EnqueueOnly] if another process runs them, and Consume
// for a broker or a custom table. If a handler's writes must commit exactly once, use [QueueTx] instead
// of Queue, and [ConsumeTx] for a broker. If tenants share a queue, add [FairBy].
//
// # Defaults
//
//   - A failing message is tried 25 times in about a day, and then moves to a dead-letter queue.
//   - A handler's context is cancelled after one minute.
//   - A message that keeps crashing the process is isolated and dead-lettered (MaxCrashes is 3).
//   - Completed jobs are deleted after seven days. Dead letters are kept.
//
// [With] changes them for one queue. The app opens no port and installs no signal handler. It does not
// close the database or the broker. See docs/app.md.
package app
