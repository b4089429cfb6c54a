// Command riverjobs is examples/jobs written for River, to compare their lengths. It has three job
// types on PostgreSQL: one that is enqueued in a transaction, a unique one and a periodic one.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
	"github.com/robfig/cron/v3"
)

type (
	Email   struct{ To string }
	Reindex struct{ Index string }
	Report  struct{}
)

func (Email) Kind() string   { return "email.send" }
func (Reindex) Kind() string { return "index.rebuild" }
func (Report) Kind() string  { return "report.daily" }

func sendEmail(_ context.Context, j *river.Job[Email]) error {
	log.Println("welcome,", j.Args.To)
	return nil
}

func workers() *river.Workers {
	all := river.NewWorkers()
	river.AddWorker(all, river.WorkFunc(sendEmail))
	river.AddWorker(all, river.WorkFunc(func(_ context.Context, j *river.Job[Reindex]) error {
		log.Println("rebuilding", j.Args.Index)
		return nil
	}))
	river.AddWorker(all, river.WorkFunc(func(context.Context, *river.Job[Report]) error {
		log.Println("sending the daily report")
		return nil
	}))
	return all
}

func open(ctx context.Context, url string) (*pgxpool.Pool, *river.Client[pgx.Tx], error) {
	pool, err := pgxpool.New(ctx, url)
	if err != nil {
		return nil, nil, err
	}
	migrator, err := rivermigrate.New(riverpgxv5.New(pool), nil)
	if err != nil {
		return nil, nil, err
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil {
		return nil, nil, err
	}
	daily, err := cron.ParseStandard("CRON_TZ=UTC 0 6 * * *")
	if err != nil {
		return nil, nil, err
	}
	report := river.NewPeriodicJob(daily, func() (river.JobArgs, *river.InsertOpts) { return Report{}, nil }, nil)
	client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{
		Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 8}}, MaxAttempts: 5,
		Workers: workers(), PeriodicJobs: []*river.PeriodicJob{report},
	})
	return pool, client, err
}

// signUp enqueues the jobs for a new user in the caller's transaction.
func signUp(ctx context.Context, client *river.Client[pgx.Tx], tx pgx.Tx, address string) error {
	if _, err := client.InsertTx(ctx, tx, Email{To: address}, nil); err != nil {
		return err
	}
	_, err := client.InsertTx(ctx, tx, Reindex{Index: "users"}, &river.InsertOpts{UniqueOpts: river.UniqueOpts{ByArgs: true}})
	return err
}

func run(ctx context.Context) error {
	pool, client, err := open(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	defer pool.Close()
	if err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error { return signUp(ctx, client, tx, "ann@example.com") }); err != nil {
		return err
	}
	if err := client.Start(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	<-ctx.Done()
	return client.Stop(context.WithoutCancel(ctx))
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}
