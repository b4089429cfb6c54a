package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	watermillsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

// This file has the libraries that PostgreSQL's queues are compared with.

// denied reports whether err is a missing privilege. The statements that need one only make runs more
// uniform.
func denied(err error) bool {
	var refused *pgconn.PgError
	return errors.As(err, &refused) && refused.Code == "42501"
}

type riverArgs struct {
	Body []byte `json:"body"`
}

func (riverArgs) Kind() string { return "bench" }

// riverWork is the body of a River job.
type riverWork func(context.Context, *pgxpool.Pool, *river.Job[riverArgs]) error

// riverWorker calls work, and closes all after its last job.
type riverWorker struct {
	river.WorkerDefaults[riverArgs]
	work     riverWork
	pool     *pgxpool.Pool
	received func()
	left     atomic.Int64
	all      chan struct{}
}

func (w *riverWorker) Work(ctx context.Context, j *river.Job[riverArgs]) error {
	w.received()
	if err := w.work(ctx, w.pool, j); err != nil {
		return err
	}
	if w.left.Add(-1) == 0 {
		close(w.all)
	}
	return nil
}

// riverTable creates River's table and empties it.
func riverTable(ctx context.Context) (*pgxpool.Pool, *counting, *riverpgxv5.Driver, error) {
	pool, count, err := postgresPool(ctx, postgresConns)
	if err != nil {
		return nil, nil, nil, err
	}
	driver := riverpgxv5.New(pool)
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, nil, nil, err
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil {
		return nil, nil, nil, err
	}
	_, err = pool.Exec(ctx, "TRUNCATE river_job")
	return pool, count, driver, err
}

func insertJobs(ctx context.Context, client *river.Client[pgx.Tx], n int) error {
	const batch = 2000
	for left := n; left > 0; left -= batch {
		jobs := make([]river.InsertManyParams, min(left, batch))
		for i := range jobs {
			jobs[i].Args = riverArgs{Body: payload[:150]} // 200 bytes in base64
		}
		if _, err := client.InsertManyFast(ctx, jobs); err != nil {
			return err
		}
	}
	return nil
}

// riverConfig has the shortest cooldown that River accepts, because the cooldown limits a few workers.
func riverConfig(registry *river.Workers, workers int) *river.Config {
	return &river.Config{
		Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: workers}}, Workers: registry, Logger: slog.New(slog.DiscardHandler),
		FetchCooldown: river.FetchCooldownMin, FetchPollInterval: 20 * time.Millisecond,
	}
}

// riverJobs prepares runs in which each job sleeps for takes.
func riverJobs(workers int, takes time.Duration) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		return riverRun(ctx, n, workers, func(context.Context, *pgxpool.Pool, *river.Job[riverArgs]) error {
			time.Sleep(takes)
			return nil
		})
	}
}

func riverRun(ctx context.Context, n, workers int, work riverWork) (run, error) {
	pool, count, driver, err := riverTable(ctx)
	if err != nil {
		return run{}, err
	}
	w := &riverWorker{work: work, pool: pool, received: startClock(ctx), all: make(chan struct{})}
	w.left.Store(int64(n))
	registry := river.NewWorkers()
	river.AddWorker(registry, w)
	client, err := river.NewClient(driver, riverConfig(registry, workers))
	if err != nil {
		return run{}, err
	}
	if err := insertJobs(ctx, client, n); err != nil {
		return run{}, err
	}
	if _, err := pool.Exec(ctx, "VACUUM ANALYZE river_job"); err != nil {
		return run{}, err
	}
	if _, err := pool.Exec(ctx, "CHECKPOINT"); err != nil && !denied(err) {
		return run{}, err
	}
	count.reset()
	return run{
		do: func(ctx context.Context) error {
			if err := client.Start(ctx); err != nil {
				return err
			}
			select {
			case <-w.all:
			case <-ctx.Done():
			}
			return client.Stop(context.WithoutCancel(ctx)) // waits for the pending completions
		},
		check: rowsOf(pool, "river_job WHERE state = 'completed'").is(n),
		end:   pool.Close,
		notes: func() map[string]float64 { return count.notes(n) },
	}, nil
}

const watermillLoops = 8

// watermillSQL is Watermill with its queue schema and batch rows per transaction.
func watermillSQL(batch, times int) contestant {
	done := "the DELETE of its row is committed"
	if batch > 1 {
		done = "the handler has acked it. The whole batch is deleted later, so a crash repeats the batch, and closing the subscriber mid-batch deletes unhandled rows"
	}
	schema := watermillsql.PostgreSQLQueueSchema{SubscribeBatchSize: batch}
	return contestant{
		name:     fmt.Sprintf("watermill-sql, batches of %d", batch),
		settings: fmt.Sprintf("PostgreSQLQueueSchema, DeleteOnAck, %d subscribers, pgx, pool of %d", watermillLoops, postgresConns), done: done,
		prepare: slower(func(ctx context.Context, n int) (run, error) {
			return watermillRun(ctx, n, watermillLoops, schema, watermillsql.PostgreSQLQueueOffsetsAdapter{DeleteOnAck: true})
		}, times),
	}
}

// watermillTopic is Watermill with its default schema, where a consumer group has a position in a
// log.
func watermillTopic(times int) contestant {
	return contestant{
		name: "watermill-sql, log", settings: fmt.Sprintf("DefaultPostgreSQLSchema, one subscriber because a group is ordered, pgx, pool of %d", postgresConns),
		done: "the handler has acked it. The group's offset is committed once per 100 messages",
		prepare: slower(func(ctx context.Context, n int) (run, error) {
			return watermillRun(ctx, n, 1, watermillsql.DefaultPostgreSQLSchema{}, watermillsql.DefaultPostgreSQLOffsetsAdapter{})
		}, times),
	}
}

func watermillRun(ctx context.Context, n, loops int, schema watermillsql.SchemaAdapter, offsets watermillsql.OffsetsAdapter) (run, error) {
	pool, count, err := postgresPool(ctx, postgresConns)
	if err != nil {
		return run{}, err
	}
	if _, err := pool.Exec(ctx, "DROP TABLE IF EXISTS watermill_bench, watermill_offsets_bench"); err != nil {
		return run{}, err
	}
	db := watermillsql.BeginnerFromPgx(pool)
	logger := watermill.NopLogger{}
	var subscribers []*watermillsql.Subscriber
	for range loops {
		s, err := watermillsql.NewSubscriber(db, watermillsql.SubscriberConfig{
			SchemaAdapter: schema, OffsetsAdapter: offsets, InitializeSchema: true, PollInterval: 20 * time.Millisecond,
		}, logger)
		if err != nil {
			return run{}, err
		}
		subscribers = append(subscribers, s)
	}
	if err := subscribers[0].SubscribeInitialize("bench"); err != nil {
		return run{}, err
	}
	publisher, err := watermillsql.NewPublisher(db, watermillsql.PublisherConfig{SchemaAdapter: schema}, logger)
	if err != nil {
		return run{}, err
	}
	for left := n; left > 0; left -= 1000 {
		messages := make([]*message.Message, min(left, 1000))
		for i := range messages {
			messages[i] = message.NewMessage(watermill.NewUUID(), payload)
		}
		if err := publisher.Publish("bench", messages...); err != nil {
			return run{}, err
		}
	}
	if _, err := pool.Exec(ctx, "VACUUM ANALYZE watermill_bench"); err != nil {
		return run{}, err
	}
	count.reset()
	return run{
		do: func(ctx context.Context) error {
			all, cancel := context.WithCancel(ctx)
			defer cancel()
			var left, next atomic.Int64
			left.Store(int64(n))
			err := loop(loops, func() (bool, error) {
				messages, err := subscribers[next.Add(1)-1].Subscribe(all, "bench")
				if err != nil {
					return false, err
				}
				for m := range messages {
					m.Ack()
					if left.Add(-1) == 0 {
						cancel()
					}
				}
				return false, ctx.Err()
			})
			for _, s := range subscribers {
				err = errors.Join(err, s.Close())
			}
			return err
		},
		end:   pool.Close,
		notes: func() map[string]float64 { return count.notes(n) },
	}, nil
}
