// Command writer fills the tables of a released commit with rows in every state, using only that
// commit's public API, and prints them as SQL. See ../generate.sh.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

const (
	century = 100 * 365 * 24 * time.Hour
	home    = "settle_fixture"
)

type queue interface {
	settle.Source
	settle.Publisher
	CreateTable(context.Context) error
	Schema() string
}

var (
	ctx      = context.Background()
	db       outbox.DB
	newQueue func(sqlq.Table) queue
	tables   = []string{"jobs", "outbox", "outbox_relay"}
	features []func() // registered by the files that need a later commit
	child    func()   // if set, this process only runs it on the tables of its parent
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func main() {
	time.AfterFunc(3*time.Minute, func() { log.Panic("timed out") })
	kind, dsn := os.Args[1], os.Args[2]
	driver := map[string]string{"sqlite": "sqlite", "postgres": "pgx", "mysql": "mysql", "mariadb": "mysql"}[kind]
	admin := must(sql.Open(driver, dsn))
	switch driver {
	case "sqlite":
		d := must(sqlite.Open(dsn, sqlite.Options{}))
		db, newQueue = d, func(t sqlq.Table) queue { return d.Queue(t) }
	case "pgx":
		if child == nil {
			must(admin.Exec("CREATE SCHEMA " + home))
			defer admin.Exec("DROP SCHEMA " + home + " CASCADE")
		}
		dsn += "&search_path=" + home
		d := must(postgres.Open(dsn, postgres.Options{}))
		db, newQueue = d, func(t sqlq.Table) queue { return d.Queue(t) }
	default:
		if child == nil {
			must(admin.Exec("CREATE DATABASE " + home))
			defer admin.Exec("DROP DATABASE " + home)
		}
		dsn = dsn[:strings.LastIndexByte(dsn, '/')+1] + home
		d := must(mysql.Open(dsn, mysql.Options{}))
		db, newQueue = d, func(t sqlq.Table) queue { return d.Queue(t) }
	}
	if child != nil {
		child()
		return
	}
	writeQueue()
	writeOutbox()
	for _, write := range features {
		write()
	}
	// The process exits with these two in flight, as in a crash.
	claim("crashed", time.Minute)
	claim("leased", century)
	dump(must(sql.Open(driver, dsn)), driver)
}

func group(name string) queue { return newQueue(sqlq.Standard("jobs", name)) }

func message(body string) settle.Message {
	return settle.Message{Key: "key-" + body, Body: []byte(body), Headers: settle.Headers{"tenant": "müller & 'sons'"}}
}

func options() settle.Options { return settle.Options{Workers: 1, MaxAttempts: 5, DeadLetter: "dead"} }

func writeQueue() {
	q := group("main")
	fmt.Println(q.Schema())
	check(q.CreateTable(ctx))
	outcomes := map[string]settle.Outcome{
		"acked":       settle.Ack(),
		"dead":        settle.DeadLetter(errors.New("card declined")),
		"retried":     settle.RetryAfter(time.Minute, errors.New("timeout")),
		"backing-off": settle.RetryAfter(century, errors.New("timeout")),
	}
	for _, body := range []string{"acked", "dead", "retried", "backing-off"} {
		check(q.Publish(ctx, message(body)))
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	var rt settle.Runtime
	handled := 0
	rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if handled++; handled == len(outcomes) {
			time.AfterFunc(time.Second, stop) // a failure during shutdown would not count as an attempt
		}
		return outcomes[string(d.Body)]
	}, options())
	check(rt.Run(running))

	delayed := message("delayed")
	delayed.Delay = century
	check(q.Publish(ctx, message("ready"), delayed, settle.Message{Body: []byte("\x00\xffbinary")}))
}

func claim(name string, lease time.Duration) {
	table := sqlq.Standard("jobs", name)
	table.Form = sqlq.Lease{For: lease}
	q := newQueue(table)
	check(q.Publish(ctx, message(name)))
	claimed := make(chan struct{})
	var rt settle.Runtime
	rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome {
		close(claimed)
		select {}
	}, options())
	go func() { log.Panic(rt.Run(ctx)) }()
	<-claimed
}

type publisher func(settle.Message) error

func (p publisher) Publish(_ context.Context, msgs ...settle.Message) error {
	var errs []error
	for _, m := range msgs {
		errs = append(errs, p(m))
	}
	return errors.Join(errs...)
}

func writeOutbox() {
	events := make(chan outbox.Event, 100)
	await := func(kind outbox.EventKind) {
		for (<-events).Kind != kind {
		}
	}
	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Observe: func(e outbox.Event) { events <- e }})
	fmt.Println(must(box.Schema(ctx)))
	check(box.CreateTable(ctx))
	record := func(body string, delay time.Duration) {
		m := message(body)
		m.To, m.Delay = "orders", delay
		check(box.Publisher().Publish(ctx, m))
	}

	sent := make(chan settle.Message, 10)
	relay := &outbox.Relay{Box: box, Done: outbox.OnMark, Pause: time.Minute, Publisher: publisher(func(m settle.Message) error {
		if string(m.Body) == "set-aside" {
			return settle.Permanent(errors.New("message too large"))
		}
		sent <- m
		return nil
	})}
	running, stop := context.WithCancel(ctx)
	stopped := make(chan error)
	go func() { stopped <- relay.Run(running) }()
	consume := func(body string, outcome settle.Outcome) {
		record(body, 0)
		await(outbox.EventSent)
		m := <-sent
		box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return outcome })(
			ctx, &settle.Delivery{ID: m.ID, Body: m.Body, Headers: m.Headers, Attempt: 1},
		)
	}
	consume("marked", settle.Ack())
	consume("dead", settle.DeadLetter(errors.New("card declined")))
	consume("unmarked", settle.Retry(errors.New("timeout")))
	record("set-aside", 0)
	await(outbox.EventSetAside)
	stop()
	check(<-stopped)
	record("unsent", 0)
	record("delayed", century)
}
