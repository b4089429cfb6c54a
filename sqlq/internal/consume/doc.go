// Package consume implements settle.Consumer on a queue table. It owns the life of a claimed row.
// Package database has the pool and the state that consumers share with publishers.
//
// Start with Receive and Settle in consumer.go. The sections below follow the stages of a delivery.
// To add a claim form, start in form.go.
//
// The package may import settle, sqlq and the layers below it. It must not import engine.
//
// # Opening a session
//
//   - open.go validates the table and starts a session. session.go has the state that its parts share.
//   - subscriptions.go has the state that the consumers of one database share in a process.
//   - tasks.go tracks background work, for which Close waits. checks.go reports its failures.
//
// # Waiting for rows
//
//   - poll.go is the loop of an idle consumer, and poll_due.go has its queries.
//   - poll_table.go polls once for all idle queues of a table.
//   - sleeper.go sleeps until a row is due or announced. wake.go passes announcements to the sleepers.
//   - standby.go decides which consumers answer a notification.
//   - lull.go omits the empty claim that would follow each job of a nearly empty queue.
//   - revived.go makes completed rows due again after SQL has cleared their ProcessedAt.
//
// # Claiming
//
//   - claim.go runs claims, and row.go turns their results into deliveries.
//   - claim_cursor.go remembers where the last claim ended.
//   - claim_isolate.go finds the rows that make a claim fail. claim_custom.go does that for a custom
//     statement, and validates it.
//   - exclude.go and fair.go claim the rows that package pick chooses for shared limits and fair
//     queues. page_reader.go reads the candidates for it.
//   - claim_prefetch.go claims ahead, by a number of rows that claim_prefetch_size.go decides.
//     one_start.go supports an attempt limit of 1.
//   - claim_stale.go renews the leases of a late claim before its jobs start.
//   - predecessor.go defers a job while the previous job of its unique key is running.
//   - activity.go sets a claim's priority for the pool. statistics.go refreshes planner statistics.
//
// # Holding rows while handlers run
//
//   - form.go is the interface of a [sqlq.Form]. form_lease.go, form_row_lock.go and
//     form_advisory_lock.go implement it.
//   - form_lease_tx.go adds handler transactions to leases, form_row_lock_lost.go handles lost row locks,
//     and form_process_lock.go replaces advisory locks on SQLite.
//   - in_flight.go connects a session to package inflight, which has the rows' state. pinned.go has their
//     connections, and handler_tx.go their transactions.
//   - flight_loop.go runs periodic work while rows are in flight. renewal.go extends their leases, and
//     watch.go checks for cancellations and lost connections.
//   - cancel.go detects that a running job's row has left the queue. cancel_requests.go answers the
//     requests that Cancel uses instead for row locks and FIFO queues.
//   - record.go collects a job's result and progress. crashes.go stores its crash count.
//   - steps.go stores durable steps. steps_shared.go lets jobs share a commit for them, and steps_role.go
//     selects the database role that writes them.
//
// # Settling
//
//   - settle.go applies verdicts. settle_batch.go builds the statements for many rows.
//   - settle_plain.go and settle_autocommit.go are cheaper paths for the usual settlements.
//   - settle_attempts.go makes a job's attempts count from its last progress.
//   - settle_cause.go fits an error into the Cause column. settle_dead_table.go refreshes the statements
//     for a dead-letter table, and settle_change.go lets the outbox replace a statement.
//   - writer.go runs the transactions, with group commit on a database that has a single writer.
//   - write_limits.go computes the time limits of settlements and renewals, and write_leased.go applies them.
//   - settle_rejected.go finds the row that the database rejects, and quarantine.go defers it.
//     recovery.go handles errors that affect every row.
//
// # Terms
//
//   - The line is the queue of calls that wait for a connection of the pool; see package admission. In
//     record.go, a line is also the text of one attempt in a job's history.
//   - A turn is one goroutine's exclusive access to something shared: a row that it settles, the single
//     writer, the poll, or the next trial claim. In fair.go, it is a tenant's share of the claims; see
//     package pick.
//   - A mark is the prefix of the Cause column that identifies a FIFO row which waits for a retry; see
//     package schema.
package consume
