// Package settle consumes messages and runs background jobs. A handler returns an [Outcome] (ack,
// drop, retry, retry after a delay, snooze or dead-letter), and settle applies it on RabbitMQ, on
// Apache Kafka, Apache Pulsar, or on a queue table in PostgreSQL, MySQL, MariaDB or SQLite.
//
// # First program
//
// Declare a job type, enqueue a job and run its handler. Error handling is omitted here; the README
// has the whole program.
//
//	var Welcome = job.Define[Email]("email.welcome")
//
//	db, err := sqlite.Open("jobs.db", sqlite.Options{})
//	a := app.New(db, app.Config{})
//	emails := a.Queue("emails", 8) // 8 workers
//	Welcome.Work(a.Router, func(ctx context.Context, e Email, d *settle.Delivery) error {
//		fmt.Println("welcome,", e.To)
//		return nil // an error is retried
//	})
//	err = a.Migrate(ctx)
//	_, err = Welcome.Enqueue(ctx, emails, Email{To: "ann"}) // or emails.In(tx)
//	err = a.Run(ctx) // blocks until ctx is cancelled, then shuts down gracefully
//
// Start with package [github.com/settlemq/settle/app], which gives each queue retries for about a day, a
// dead-letter queue, a timeout and crash isolation. A bare [Runtime] has none of these until you set
// them. Packages app and [github.com/settlemq/settle/job] have examples of the usual tasks.
//
// The database or broker comes from a backend package: sqlq/postgres, sqlq/mysql, sqlq/sqlite, rabbit,
// kafka or pulsar. Package settlemem has an in-memory broker for unit tests. The same handler works on all.
//
// # The types you need
//
//   - [Runtime] runs handlers and background services, and shuts them down. The app creates one.
//   - [Source] is a queue to consume. Get one from a backend package.
//   - [Handler] is your function. A job.Router builds one from typed jobs.
//   - [Delivery] is the message that a handler receives, with its attempt number.
//   - [Outcome] is the handler's result, such as [Ack], [Retry] or [DeadLetter].
//   - [Options] sets workers, timeouts and retries. Pass it to app.With.
//   - [Backoff] sets the delays between attempts.
//   - [Subscription] is a registered handler, which you can pause and inspect.
//   - [Message] is what you publish.
//   - [Publisher] sends messages to a queue.
//
// Only backend authors implement or construct [Consumer], [Registration], [Traits], [DelayPlace],
// [Verdict], [Action], [Settlement], [Exclusion], [RefusedError], [DepthSource], [ServerSource] and
// [PartitionSource]. [Observer], [Settled], [Notice] and [Place] are for custom instrumentation.
//
// # Handlers and outcomes
//
// A handler never acknowledges a message itself. It returns an outcome:
//
//	func sendEmail(ctx context.Context, e Email, d *settle.Delivery) settle.Outcome {
//		switch err := deliver(ctx, e); {
//		case err == nil:
//			return settle.Ack()
//		case errors.Is(err, errNoSuchUser):
//			return settle.DeadLetter(err)
//		default:
//			return settle.Retry(err) // the app adds exponential backoff
//		}
//	}
//
// Register it with its job type's Handle, or use Work for a function that only needs to return an error.
//
// For messages without a job type, [JSON] decodes the body for such a function. [FromError] adapts a
// function that returns an error, and [Runtime.HandleBatch] passes several messages to one call. A
// panic counts as a failed attempt, and a [Snooze] does not.
//
// # Retries and dead letters
//
// [Options].MaxAttempts limits how often a message is tried. When the last attempt fails, the
// message moves to the dead-letter queue (DLQ) named by [Options].DeadLetter, together with the
// cause. Package deadletter lists, redrives and deletes dead letters.
//
// Set the limit for the queue, and use job.MaxAttempts only to lower it for one job type, or
// job.AttemptLimit for one job.
//
// # Publishing
//
// Every backend has a [Publisher]. Publish returns nil only after the broker has confirmed the
// messages or the database has committed them:
//
//	err := settle.PublishJSON(ctx, publisher, Email{To: "a@example.com"}, settle.Message{
//		Delay: time.Minute,
//	})
//
// Queue tables can also enqueue a job inside your own transaction. Package sqlq/outbox does the
// same for brokers, and package sqlq/schedule publishes periodic jobs. [Runtime.Add] runs the
// outbox relay and the scheduler together with the handlers.
//
// # Concurrency and flow control
//
// [Options].Workers sets the concurrency, and [Options].Prefetch bounds the messages in the
// process. With [Options].Lane, the messages of one key form a lane, and are handled one at a time.
// [Rate] is a rate limit and [Breaker] is a circuit breaker. [Subscription.Pause] stops one
// subscription. All of these apply to one process. Package sqlq/control pauses and limits a queue
// across all processes, and app.FairBy makes the tenants of a queue take turns.
//
// # Graceful shutdown
//
// When the context of Run is cancelled, the runtime stops receiving and releases prefetched
// messages to the broker. Running handlers have [Runtime].DrainTimeout to finish. This phase is
// called the drain.
//
// # Guarantees
//
// Delivery is at-least-once. A crash at any point can cause a duplicate but not a loss, so handlers
// should be idempotent. To apply a database change exactly once, use HandleTx of a database
// package, or package sqlq/inbox.
//
// Only the session that received a message can settle it. A session is one connection, channel or
// claim loop of a subscription; the runtime reopens it after a failure.
//
// A retry is not delivered before its delay has passed. There are three exceptions, each of which
// is logged and reported to observers: the delay was held in memory and the session or process
// ended; the queue does not support delays; or the delay is not below the queue's maximum.
//
// # Observability and extension
//
// [Runtime].Logger receives structured logs, and [Runtime.Status] returns the state of each
// subscription. Packages health, settleotel and settleui provide health checks, OpenTelemetry and a
// web UI. [Middleware], [PublishMiddleware] and [Observer] are the hooks for custom
// instrumentation.
//
// To add a backend, implement [Source] and [Consumer], and verify them with package settletest.
package settle

// A map of the implementation
//
// A Runtime (runtime.go) has one Subscription per handler. A subscription owns the intake and the
// workers, and Subscription.run opens one session after another. A session wraps one Consumer, and
// owns the receivers, the settlers and the held deliveries. The prefixes runtime_, subscription_
// and session_ name the owner of a file's code.
//
// How a delivery is acked:
//
//  1. A receiver reserves prefetch capacity, calls Consumer.Receive (session_receive.go) and queues
//     the delivery in the intake (subscription_intake.go). The delivery is now pending in its
//     session.
//  2. A worker takes it and calls the handler (subscription_worker.go). decide converts the Outcome
//     to a Verdict (decide.go). The worker queues the delivery for settlement and moves on. A delay
//     that the source cannot apply is first waited out in the process (delay.go).
//  3. A settler passes the queued verdicts to Consumer.Settle, which sends the ack
//     (session_settle.go).
//  4. After a temporary error the delivery is held, and after a rejection it is parked. Both lead
//     back to step 3. Any other result resolves the delivery: it is reported
//     (subscription_report.go) and no longer pending. If it was not settled, the broker redelivers
//     the message.
//
// What a graceful stop does (session_drain.go):
//
//  1. session.stop ends the receivers, calls Consumer.Stop and then releases the deliveries that no
//     worker has started. Holds that would outlast the drain deadline are settled now. Messages
//     that the broker cannot take back safely are handled instead.
//  2. Running handlers finish, and their deliveries are settled as usual.
//  3. At the deadline, handler contexts are cancelled. After cancelGrace, worker.revoke takes the
//     deliveries from the handlers that still run and releases them. A handler that is past
//     Options.Timeout has failed its attempt instead. Run counts both in a DrainError.
//  4. session.close stops the settlers and calls Consumer.Close, which returns all unsettled
//     messages to the broker.
//
// Removing a subscription (runtime.go) drains it in the same way, with its own deadline. A pause
// (subscription_pause.go) stops the session in the same way, but has no deadline and keeps the
// workers. A lost session can settle nothing: its handlers are cancelled, and subscription.go opens
// the next one.
