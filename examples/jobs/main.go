// Command jobs is a service with three job types on PostgreSQL: one that is enqueued in a
// transaction, a unique one and a periodic one. bench/riverjobs is the same service on River.
package main

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

type (
	Email   struct{ To string }
	Reindex struct{ Index string }
	Report  struct{}
)

var (
	sendEmail   = job.Define[Email]("email.send")
	reindex     = job.Define[Reindex]("index.rebuild")
	dailyReport = job.Define[Report]("report.daily")
)

func routes() *job.Router {
	router := job.NewRouter()
	sendEmail.Work(router, func(_ context.Context, e Email, _ *settle.Delivery) error {
		log.Println("welcome,", e.To)
		return nil
	})
	reindex.Work(router, func(_ context.Context, r Reindex, _ *settle.Delivery) error {
		log.Println("rebuilding", r.Index)
		return nil
	})
	dailyReport.Work(router, func(context.Context, Report, *settle.Delivery) error {
		log.Println("sending the daily report")
		return nil
	})
	return router
}

func open(ctx context.Context, url string) (*postgres.DB, *postgres.Queue, error) {
	db, err := postgres.Open(url, postgres.Options{})
	if err != nil {
		return nil, nil, err
	}
	queue := db.Queue(sqlq.Standard("jobs", "default"))
	return db, queue, queue.CreateTable(ctx)
}

// signUp enqueues the jobs for a new user in the caller's transaction.
func signUp(ctx context.Context, queue *postgres.Queue, tx pgx.Tx, address string) error {
	if _, err := sendEmail.Enqueue(ctx, queue.In(tx), Email{To: address}); err != nil {
		return err
	}
	_, err := reindex.Enqueue(ctx, queue.In(tx), Reindex{Index: "users"}, job.Unique("users"))
	return err
}

func run(ctx context.Context) error {
	db, queue, err := open(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	defer db.Close()
	scheduler := &schedule.Scheduler{DB: db, Entries: []schedule.Entry{
		{Name: "report", When: schedule.Cron("0 6 * * *", "UTC"), To: queue, Message: dailyReport.Periodic(nil)},
	}}
	err = pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error { return signUp(ctx, queue, tx, "ann@example.com") })
	if err := errors.Join(err, scheduler.CreateTable(ctx)); err != nil {
		return err
	}
	rt := &settle.Runtime{}
	rt.Handle(queue, routes().Handler(), settle.Options{Workers: 8, MaxAttempts: 5, DeadLetter: "default.dead"})
	rt.Add(scheduler)
	return rt.Run(ctx)
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}
