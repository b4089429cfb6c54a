// Package consume implements settle.Consumer on a queue table. It owns the life of a claimed row.
// Package database has the pool and the state that consumers share with publishers.
//
// The files follow the stages of a delivery:
//
//   - open.go validates the table and starts a session (session.go, consumer.go).
//   - poll*.go and wake.go wait for rows.
//   - claim*.go claim rows, and isolate those that the database rejects. exclude.go and fair.go claim the
//     rows that package pick chooses.
//   - form*.go hold rows while handlers run, with one implementation per [sqlq.Form]. Package
//     inflight has the rows' state, pinned.go their connections, and handler_tx.go their transactions.
//   - renewal.go extends leases, and watch.go finds cancellations and lost connections. Like all
//     background work, they run as tasks (tasks.go), for which Close waits.
//   - settle*.go apply verdicts. quarantine.go defers rejected rows, and recovery.go handles errors
//     that affect every row.
//
// To add a claim form, start in form.go.
//
// The package may import settle, sqlq and the layers below it. It must not import engine.
package consume
