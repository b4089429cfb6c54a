// Command inbox is an idempotent consumer. Each payment arrives twice from RabbitMQ and takes
// effect once, because the balance update, the inbox row and the outgoing receipt commit in one
// transaction.
//
//	go run ./examples/inbox
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/examples/internal/rabbitserver"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type payment struct {
	ID     string
	Amount int
}

var payments = []payment{{"p1", 30}, {"p2", 50}, {"p3", 20}}

func main() { rabbitserver.Main("inbox", run) }

func run(ctx context.Context, broker *rabbit.Broker, out io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "inbox")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	db, err := sqlite.Open(filepath.Join(dir, "bank.db"), sqlite.Options{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	b := &bank{db: db, out: out, sent: outbox.New(db, outbox.Standard("outbox"), outbox.Options{}), receipts: make(chan string, 10)}
	prefix := fmt.Sprintf("settle-example.inbox.%d.", os.Getpid())
	incoming := &rabbit.ClassicQueue{Broker: broker, Queue: prefix + "payments"}
	b.outgoing = prefix + "receipts"
	if err := b.prepare(ctx, broker, incoming.Queue, b.outgoing); err != nil {
		return err
	}

	// Publish each payment twice with the same ID, as a sender does after a timeout.
	publisher := &rabbit.Publisher{Broker: broker, RoutingKey: incoming.Queue}
	for range 2 {
		for _, p := range payments {
			body, err := json.Marshal(p)
			if err == nil {
				err = publisher.Publish(ctx, settle.Message{ID: p.ID, Body: body})
			}
			if err != nil {
				return err
			}
		}
	}

	skipped := make(chan string, 10)
	booking := inbox.New(db, inbox.Options{
		Consumer: "booking",
		Skipped:  func(d *settle.Delivery) { skipped <- d.ID },
	})
	if err := booking.CreateTable(ctx); err != nil {
		return err
	}
	rt := &settle.Runtime{}
	booking.Handle(rt, incoming, b.book, settle.Options{Timeout: time.Minute})
	rt.Handle(&rabbit.ClassicQueue{Broker: broker, Queue: b.outgoing}, b.receipt, settle.Options{})

	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 2)
	relay := &outbox.Relay{Box: b.sent, Publisher: &rabbit.Publisher{Broker: broker}, Done: outbox.OnConfirm}
	go func() { ended <- relay.Run(running) }()
	go func() { ended <- rt.Run(running) }()
	defer func() {
		stop()
		err = errors.Join(err, <-ended, <-ended)
	}()
	for range payments {
		for _, told := range []<-chan string{skipped, b.receipts} {
			select {
			case <-told:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
	return b.report(ctx)
}

// bank holds the state that the handlers share.
type bank struct {
	db       *sqlite.DB
	out      io.Writer
	sent     *outbox.Box
	outgoing string // the queue of receipts
	receipts chan string
}

// prepare creates the tables and the queues. The queues expire a minute after the example exits.
func (b *bank) prepare(ctx context.Context, broker *rabbit.Broker, queues ...string) error {
	_, err := b.db.SQL().ExecContext(ctx, "CREATE TABLE account (balance INTEGER NOT NULL); INSERT INTO account VALUES (0)")
	if err == nil {
		err = b.sent.CreateTable(ctx)
	}
	var t rabbit.Topology
	for _, name := range queues {
		t.Queues = append(t.Queues, rabbit.Queue{Name: name, Kind: rabbit.Classic, Expires: time.Minute})
	}
	return errors.Join(err, broker.Declare(ctx, t))
}

// book is the handler. Its writes to tx commit atomically with the message's inbox row.
func (b *bank) book(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
	var p payment
	if err := json.Unmarshal(d.Body, &p); err != nil {
		return settle.DeadLetter(err)
	}
	if _, err := tx.ExecContext(ctx, "UPDATE account SET balance = balance + ?", p.Amount); err != nil {
		return settle.Retry(err)
	}
	receipt := settle.Message{To: b.outgoing, Body: fmt.Appendf(nil, "%s: %d received", p.ID, p.Amount)}
	if err := b.sent.Record(ctx, sqlite.Tx(tx), receipt); err != nil {
		return settle.Retry(err)
	}
	return settle.Ack()
}

// receipt is a downstream consumer.
func (b *bank) receipt(_ context.Context, d *settle.Delivery) settle.Outcome {
	fmt.Fprintf(b.out, "receipt: %s\n", d.Body)
	b.receipts <- d.ID
	return settle.Ack()
}

func (b *bank) report(ctx context.Context) error {
	var balance, marks int
	err := b.db.SQL().QueryRowContext(ctx, "SELECT balance, (SELECT count(*) FROM inbox) FROM account").Scan(&balance, &marks)
	if err == nil {
		_, err = fmt.Fprintf(b.out, "%d deliveries, %d payments, balance %d\n", 2*len(payments), marks, balance)
	}
	return err
}
