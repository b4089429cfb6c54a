// Command sql-transfer moves money between accounts in PostgreSQL. Each message is claimed with a
// row lock, and its handler writes in the transaction that holds the lock. An Ack commits the
// transfer and the acknowledgement together; any other outcome rolls the transfer back. An auditor
// checks the total balance throughout.
//
//	go run ./examples/sql-transfer
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/examples/internal/dbserver"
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
	table := sqlq.Standard("transfers", "transfers")
	table.Form = sqlq.RowLock{}
	table.LockedUntil = "" // a row lock needs no lease column
	queue := db.Queue(table)
	if err := queue.CreateTable(ctx); err != nil {
		return err
	}
	for _, t := range transfers {
		body, err := json.Marshal(t)
		if err == nil {
			err = queue.Publish(ctx, settle.Message{Body: body})
		}
		if err != nil {
			return err
		}
	}

	rt := &settle.Runtime{}
	postgres.HandleTx(rt, queue, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
		outcome := move(ctx, tx, d)
		fmt.Fprintf(out, "%s, attempt %d: %v\n", d.Body, d.Attempt, outcome)
		return outcome
	}, settle.Options{Workers: 4, MaxAttempts: 3, DeadLetter: "transfers.dead"})

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	running := make(chan error, 2)
	var audits atomic.Int64
	for _, work := range []func() error{
		func() error { return rt.Run(ctx) },
		func() error { return audit(ctx, db, &audits) },
	} {
		go func() {
			defer stop() // if one fails, stop the other
			running <- work()
		}()
	}
	err := dbserver.Empty(ctx, queue)
	stop()
	if err := cmp.Or(<-running, <-running, err); err != nil {
		return err
	}
	fmt.Fprintf(out, "%d audits, total balance always %d\n", audits.Load(), total)
	return report(context.WithoutCancel(ctx), db, out)
}

var errNoAccount = errors.New("there is no such account")

// move performs one transfer. Its writes are rolled back unless it returns Ack.
func move(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
	var t transfer
	if err := json.Unmarshal(d.Body, &t); err != nil {
		return settle.DeadLetter(err)
	}
	// Lock both accounts in a fixed order to avoid deadlocks.
	if _, err := tx.Exec(ctx, "SELECT FROM accounts WHERE name IN ($1, $2) ORDER BY name FOR UPDATE", t.From, t.To); err != nil {
		return settle.Retry(err)
	}
	// Insufficient funds violate the CHECK constraint. settle still records the retry.
	if _, err := tx.Exec(ctx, "UPDATE accounts SET balance = balance - $1 WHERE name = $2", t.Amount, t.From); err != nil {
		return settle.RetryAfter(100*time.Millisecond, err)
	}
	if t.To == "cleo" && t.From == "ann" && d.Attempt == 1 {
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
