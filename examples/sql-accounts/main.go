// Command sql-accounts processes the payments of each account one at a time, across two independent
// services, while different accounts run concurrently. It claims rows with database advisory locks
// named after the account.
//
//	go run ./examples/sql-accounts
//
// It runs on PostgreSQL, MySQL or MariaDB, depending on -dsn.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/dbserver"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

var (
	names    = []string{"Ada", "Ben"} // of the services
	accounts = []string{"7", "8", "9", "10", "11", "12"}
)

const (
	each    = 15 // payments per account
	workers = 4  // per service; fewer than the accounts, so that both services get work
)

func main() {
	dsn := flag.String("dsn", "", "postgres://user:password@host/database or, for MySQL and MariaDB, user:password@tcp(host:port)/database "+
		"(default $SETTLE_POSTGRES_DSN, $SETTLE_MYSQL_DSN or PostgreSQL on localhost)")
	program.Main("sql-accounts", dbserver.Absent, func(ctx context.Context, out io.Writer) error {
		return run(ctx, cmp.Or(*dsn, os.Getenv("SETTLE_POSTGRES_DSN"), os.Getenv("SETTLE_MYSQL_DSN"), dbserver.Local), out)
	})
}

// payments is the standard table with the account as its key. Advisory locks need no lease column.
func payments() sqlq.Table {
	table := sqlq.Standard("settle_example_payments", "payments")
	table.Key = "account_id"
	table.LockedUntil = ""
	table.Form = sqlq.AdvisoryLock{Key: "account-{account_id}"}
	return table
}

// service is one consumer. It has its own connection pool, as a separate process would.
type service struct {
	queue *engine.Queue
	exec  func(ctx context.Context, text string) error
	close func() error
}

func open(dsn string) (*service, error) {
	if strings.HasPrefix(dsn, "postgres") {
		db, err := postgres.Open(dsn, postgres.Options{})
		if err != nil {
			return nil, err
		}
		exec := func(ctx context.Context, text string) error {
			_, err := db.Pool().Exec(ctx, text)
			return err
		}
		return &service{db.Queue(payments()).Queue, exec, db.Close}, nil
	}
	db, err := mysql.Open(dsn, mysql.Options{})
	if err != nil {
		return nil, err
	}
	exec := func(ctx context.Context, text string) error {
		_, err := db.SQL().ExecContext(ctx, text)
		return err
	}
	return &service{db.Queue(payments()).Queue, exec, db.Close}, nil
}

func run(ctx context.Context, dsn string, out io.Writer) (err error) {
	services := make([]*service, len(names))
	for i := range services {
		if services[i], err = open(dsn); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, services[i].close()) }()
	}
	first := services[0]
	const drop = "DROP TABLE IF EXISTS settle_example_payments"
	if err := first.exec(ctx, drop); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, first.exec(context.WithoutCancel(ctx), drop)) }()
	if err := publish(ctx, first.queue); err != nil {
		return err
	}

	ledger := &ledger{inWork: make(map[string]int), by: make(map[string]map[string]int), began: make(map[string]bool), together: make(chan struct{})}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	running := make(chan error, len(services))
	for i, s := range services {
		a := app.NewWithoutDB(app.Config{}) // needs no tables of its own
		a.Consume(s.queue, workers, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			return ledger.book(ctx, names[i], d)
		})
		go func() {
			defer stop()
			running <- a.Run(ctx)
		}()
	}
	err = dbserver.Empty(ctx, first.queue)
	stop()
	for range services {
		err = cmp.Or(err, <-running)
	}
	if err == nil {
		ledger.report(out)
	}
	return err
}

// publish enqueues the payments, alternating between accounts.
func publish(ctx context.Context, queue *engine.Queue) error {
	if err := queue.CreateTable(ctx); err != nil {
		return err
	}
	var msgs []settle.Message
	for n := 1; n <= each; n++ {
		for _, account := range accounts {
			msgs = append(msgs, settle.Message{Key: account, Body: fmt.Appendf(nil, "%d", n)})
		}
	}
	return queue.Publish(ctx, msgs...)
}

// ledger records how both services processed the payments.
type ledger struct {
	together chan struct{} // closed when both services have started

	mu           sync.Mutex // guards the fields below
	began        map[string]bool
	inWork       map[string]int
	by           map[string]map[string]int // payments by account and service
	most, beside int                       // peak concurrency for one account, and overall
}

// book is the handler. It simulates a few milliseconds of work.
func (l *ledger) book(ctx context.Context, who string, d *settle.Delivery) settle.Outcome {
	l.begin(who, d.Key)
	select { // the first payments wait for the other service, so that both take part
	case <-l.together:
	case <-ctx.Done():
	}
	time.Sleep(time.Duration(1+rand.IntN(10)) * time.Millisecond)
	l.end(who, d.Key)
	return settle.Ack()
}

func (l *ledger) begin(who, account string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.began[who] {
		l.began[who] = true
		if len(l.began) == len(names) {
			close(l.together)
		}
	}
	l.inWork[account]++
	l.most = max(l.most, l.inWork[account])
	all := 0
	for _, n := range l.inWork {
		all += n
	}
	l.beside = max(l.beside, all)
}

func (l *ledger) end(who, account string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inWork[account]--
	if l.by[account] == nil {
		l.by[account] = make(map[string]int)
	}
	l.by[account][who]++
}

func (l *ledger) report(out io.Writer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, account := range accounts {
		fmt.Fprintf(out, "account %s: %d payments by %s, %d by %s\n", account, l.by[account][names[0]], names[0], l.by[account][names[1]], names[1])
	}
	fmt.Fprintf(out, "peak concurrency: %d per account, %d overall\n", l.most, l.beside)
}
