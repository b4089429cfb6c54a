// Command sql-transfer moves money between accounts in PostgreSQL. Each message is claimed with a
// row lock, and its handler writes in the transaction that holds the lock. An Ack commits the
// transfer and the acknowledgement together; any other outcome rolls the transfer back. An auditor
// checks the total balance throughout.
//
//	go run ./examples/sql-transfer
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/dbserver"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

const accounts = `
CREATE TABLE accounts (name text PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0));
INSERT INTO accounts VALUES ('ann', 100), ('bob', 50), ('cleo', 0);`

const total = 150

type transfer struct {
	From, To string
	Amount   int
}

var moveMoney = job.Define[transfer]("money.move")

var transfers = []transfer{
	{"ann", "bob", 30},
	{"bob", "cleo", 60},  // succeeds after the first transfer
	{"cleo", "ann", 500}, // insufficient funds
	{"ann", "dora", 10},  // unknown account
	{"ann", "cleo", 25},  // the handler panics on the first attempt
}

func main() { dbserver.Postgres("sql-transfer", run) }

func run(ctx context.Context, db *postgres.DB, out io.Writer) error {
	if _, err := db.Pool().Exec(ctx, accounts); err != nil {
		return err
	}
	table := sqlq.Standard("transfers", "")
	table.Form = sqlq.RowLock{}
	table.LockedUntil = "" // a row lock needs no lease column
	a := app.New(db, app.Config{Table: table})
	router := job.NewTxRouter[pgx.Tx]()
	job.HandleTx(router, moveMoney, func(ctx context.Context, tx pgx.Tx, t transfer, d *settle.Delivery) settle.Outcome {
		outcome := move(ctx, tx, t, d.Attempt)
		fmt.Fprintf(out, "%s, attempt %d: %v\n", d.Body, d.Attempt, outcome)
		return outcome
	})
	queue := app.QueueTx(a, "transfers", 4, postgres.HandleTx, router.Handler(), app.With(settle.Options{MaxAttempts: 3}))
	if err := a.Migrate(ctx); err != nil {
		return err
	}
	if _, err := moveMoney.EnqueueMany(ctx, queue, transfers); err != nil {
		return err
	}

	auditing, stop := context.WithCancel(ctx)
	audited := make(chan error, 1)
	var audits atomic.Int64
	go func() { audited <- audit(auditing, db, &audits) }()
	err := program.RunUntilFinished(ctx, a.Base, len(transfers))
	stop()
	if err := errors.Join(err, <-audited); err != nil {
		return err
	}
	fmt.Fprintf(out, "%d audits, total balance always %d\n", audits.Load(), total)
	return report(ctx, db, out)
}

var errNoAccount = errors.New("there is no such account")

// move performs one transfer. Its writes are rolled back unless it returns Ack.
func move(ctx context.Context, tx pgx.Tx, t transfer, attempt int) settle.Outcome {
	// Lock both accounts in a fixed order to avoid deadlocks.
	if _, err := tx.Exec(ctx, "SELECT FROM accounts WHERE name IN ($1, $2) ORDER BY name FOR UPDATE", t.From, t.To); err != nil {
		return settle.Retry(err)
	}
	// Insufficient funds violate the CHECK constraint. settle still records the retry.
	if _, err := tx.Exec(ctx, "UPDATE accounts SET balance = balance - $1 WHERE name = $2", t.Amount, t.From); err != nil {
		return settle.RetryAfter(100*time.Millisecond, err)
	}
	if t.To == "cleo" && t.From == "ann" && attempt == 1 {
		panic("in the middle of a transfer")
	}
	paid, err := tx.Exec(ctx, "UPDATE accounts SET balance = balance + $1 WHERE name = $2", t.Amount, t.To)
	switch {
	case err != nil:
		return settle.Retry(err)
	case paid.RowsAffected() == 0:
		return settle.DeadLetter(errNoAccount) // rolls back the debit above
	}
	return settle.Ack()
}

// audit sums the balances until ctx is done. It never sees a partial transfer.
func audit(ctx context.Context, db *postgres.DB, audits *atomic.Int64) error {
	for ctx.Err() == nil {
		var sum int
		if err := db.Pool().QueryRow(context.WithoutCancel(ctx), "SELECT sum(balance) FROM accounts").Scan(&sum); err != nil {
			return err
		}
		if sum != total {
			return fmt.Errorf("total balance is %d, want %d", sum, total)
		}
		audits.Add(1)
		time.Sleep(time.Millisecond)
	}
	return nil
}

// report prints the accounts and the dead letters.
func report(ctx context.Context, db *postgres.DB, out io.Writer) error {
	rows, err := db.Pool().Query(ctx, `SELECT name || ' has ' || balance FROM accounts UNION ALL
		SELECT 'dead after attempt ' || attempt - 1 || ': ' || convert_from(payload, 'UTF8') || ', because: ' || cause FROM transfers WHERE queue = 'transfers.dead'`)
	if err != nil {
		return err
	}
	lines, err := pgx.CollectRows(rows, pgx.RowTo[string])
	for _, line := range lines {
		fmt.Fprintln(out, line)
	}
	return err
}
