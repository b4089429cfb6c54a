package main

import (
	"context"
	"errors"
	"log"
	"time"

	"github.com/jackc/pgx/v5"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settleotel"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file is the service of docs/production.md, without its HTTP servers. Change them together.

// insertUser is the application's own write in the transaction that enqueues a job.
const insertUser = "INSERT INTO bench_users (email) VALUES ('ann@example.com')"

// signUp inserts a user and enqueues a job in one transaction.
type signUp[Q app.Queue] func(ctx context.Context, queue Q, args timedArgs) error

func postgresService(ctx context.Context, r replica, dsn string) (*jobClient, error) {
	db, err := postgres.Open(dsn, postgres.Options{Notify: r.library != pollingLibrary})
	if err != nil {
		return nil, err
	}
	return startService(ctx, r, db, db.Close, func(ctx context.Context, queue *postgres.Queue, args timedArgs) error {
		return pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, insertUser); err != nil {
				return err
			}
			_, err := timedJob.Enqueue(ctx, queue.In(tx), args)
			return err
		})
	})
}

func mysqlService(ctx context.Context, r replica, dsn string) (*jobClient, error) {
	db, err := mysql.Open(dsn, mysql.Options{})
	if err != nil {
		return nil, err
	}
	return startService(ctx, r, db, db.Close, func(ctx context.Context, queue *mysql.Queue, args timedArgs) error {
		tx, err := db.SQL().BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if _, err := tx.ExecContext(ctx, insertUser); err != nil {
			return err
		}
		if _, err := timedJob.Enqueue(ctx, queue.In(tx), args); err != nil {
			return err
		}
		return tx.Commit()
	})
}

// startService returns where the guide's program begins to serve requests: after Migrate, as Run starts.
// A replica that does not work only migrates and enqueues.
func startService[Q app.Queue](ctx context.Context, r replica, db app.DB[Q], closeDB func() error, signUp signUp[Q]) (*jobClient, error) {
	metrics := sdkmetric.NewManualReader()
	tel, err := settleotel.New(settleotel.Config{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(metrics)), Logger: r.logger()})
	if err != nil {
		return nil, errors.Join(err, closeDB())
	}
	a := app.New(db, app.Config{TablePrefix: "bench_", Telemetry: tel, KeepDead: 30 * 24 * time.Hour, Logger: r.logger()})
	var queues []Q
	for i := range r.queues {
		queues = append(queues, a.Queue(queueName(i), presetWorkers))
	}
	timedJob.Work(a.Router, func(ctx context.Context, args timedArgs, _ *settle.Delivery) error { return r.work(ctx, args) })
	a.Schedule("yearly", schedule.Cron("0 0 1 1 *", "UTC"), queues[0], timedJob.Periodic(nil))
	err = a.Migrate(ctx)
	if err == nil && r.limit > 0 {
		err = a.Control.SetDefaultLimit(ctx, control.NameOf(queues[0]), control.Limit{Rate: r.limit})
	}
	if err != nil {
		return nil, errors.Join(err, closeDB())
	}
	enqueue := func(ctx context.Context, queue int, args timedArgs) error { return signUp(ctx, queues[queue], args) }
	if !r.works {
		return &jobClient{enqueue: enqueue, stop: closeDB}, nil
	}
	go func() {
		if err := a.Run(ctx); err != nil {
			log.Fatalf("%s: %v", r.id(), err)
		}
	}()
	return &jobClient{
		enqueue: enqueue,
		scrape:  func(ctx context.Context) error { return metrics.Collect(ctx, new(metricdata.ResourceMetrics)) },
		stop: func() error {
			err := a.Runtime.Shutdown(ctx)
			return errors.Join(err, closeDB())
		},
	}, nil
}
