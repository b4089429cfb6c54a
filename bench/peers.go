package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hibiken/asynq"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file compares an app that has only its defaults with the fastest job queues, each tuned as its manual advises.

func peersParts() []part {
	row := func(workers int, takes time.Duration) part {
		c := comparison{
			name: fmt.Sprintf("%d workers, empty handlers", workers), messages: 5000, span: 3, base: "graphile-worker",
			contestants: []contestant{
				{name: "settle", prepare: postgresDatabase.consume(jobsTable(), appJobs(workers, takes))},
				{name: "graphile-worker", role: rolePeer, prepare: graphileJobs(workers, takes)},
				{name: "River", role: rolePeer, prepare: riverJobs(workers, takes)},
				{name: "asynq", role: rolePeer, prepare: asynqJobs(workers, takes)},
			},
		}
		if takes > 0 {
			c.name = fmt.Sprintf("%d workers, %d ms handlers", workers, takes.Milliseconds())
			c.ideal = float64(workers) / takes.Seconds()
		}
		return headlinePart(peersSet, strconv.Itoa(workers), aboutPeers, c)
	}
	return []part{row(8, 0), row(24, 0), row(500, 0), row(100, 10*time.Millisecond)}
}

// graphileProgram is the copy that make install-peers has installed, relative to this module's directory.
const graphileProgram = "../.cache/graphile/worker.ts"

func aboutPeers(ctx context.Context) (string, error) {
	if os.Getenv("SETTLE_REDIS_URL") == "" {
		return "", noServiceError{"SETTLE_REDIS_URL names no server"}
	}
	if _, err := os.Stat(graphileProgram); err != nil {
		return "", noServiceError{"graphile-worker is not installed; run make install-peers"}
	}
	return postgresDatabase.about(ctx)
}

// payloadArgs is the type of payload.
type payloadArgs struct {
	Order  int      `json:"order"`
	Amount string   `json:"amount"`
	Items  []string `json:"items"`
}

var payloadJob = job.Define[payloadArgs](messageType)

// appJobs consumes a table with an app that has its own default pools.
func appJobs(workers int, takes time.Duration) tableConsumer {
	return func(ctx context.Context, _ *queueTable, n int) error {
		db, err := postgres.Open(os.Getenv(postgresDatabase.variable), postgres.Options{})
		if err != nil {
			return err
		}
		defer db.Close()
		a := app.New(db, app.Config{TablePrefix: "bench_", Logger: slog.New(slog.DiscardHandler)})
		a.Queue("bench", workers)
		running, stop := context.WithCancel(ctx)
		defer stop()
		received := startClock(ctx)
		var handled atomic.Int64
		payloadJob.Work(a.Router, func(context.Context, payloadArgs, *settle.Delivery) error {
			received()
			time.Sleep(takes)
			if handled.Add(1) == int64(n) {
				stop()
			}
			return nil
		})
		if err := a.Migrate(ctx); err != nil {
			return err
		}
		return a.Run(running)
	}
}

// graphileJobs prepares runs of graphileProgram. A run's CPU time and allocations do not include that process.
func graphileJobs(workers int, takes time.Duration) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		cmd := exec.CommandContext(ctx, "node", graphileProgram, strconv.Itoa(n), strconv.Itoa(workers), fmt.Sprint(takes.Milliseconds()), string(payload))
		cmd.Stderr = os.Stderr
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		db, dbErr := openPostgres()
		if err := errors.Join(inErr, outErr, dbErr); err != nil {
			return run{}, err
		}
		if err := cmd.Start(); err != nil {
			return run{}, errors.Join(err, db.Close())
		}
		lines := bufio.NewScanner(out)
		await := func(word string) error {
			if !lines.Scan() || lines.Text() != word {
				return fmt.Errorf("%s printed %q instead of %q", graphileProgram, lines.Text(), word)
			}
			return nil
		}
		r := run{
			do: func(ctx context.Context) error {
				_, err := fmt.Fprintln(in)
				if err = errors.Join(err, await("first")); err != nil {
					return err
				}
				startClock(ctx)()
				return await("done")
			},
			check: sqlCount(db, "bench_graphile.jobs").is(0),
			end: func() {
				_ = cmd.Process.Kill() // it may have exited
				_ = cmd.Wait()
				_ = db.Close()
			},
		}
		if err := await("ready"); err != nil {
			r.end()
			return run{}, err
		}
		return r, nil
	}
}

// asynqJobs prepares runs on a Redis that writes nothing to disk.
func asynqJobs(workers int, takes time.Duration) func(context.Context, int) (run, error) {
	const queue, producers = "bench", 16
	return func(ctx context.Context, n int) (run, error) {
		redis, err := asynq.ParseRedisURI(os.Getenv("SETTLE_REDIS_URL"))
		if err != nil {
			return run{}, err
		}
		client, inspector := asynq.NewClient(redis), asynq.NewInspector(redis)
		server := asynq.NewServer(redis, asynq.Config{
			Concurrency: workers, Queues: map[string]int{queue: 1}, TaskCheckInterval: 20 * time.Millisecond, LogLevel: asynq.ErrorLevel,
		})
		var handled, sent atomic.Int64
		r := run{
			do: func(ctx context.Context) error {
				received, all := startClock(ctx), make(chan struct{})
				err := server.Start(asynq.HandlerFunc(func(context.Context, *asynq.Task) error {
					received()
					time.Sleep(takes)
					if handled.Add(1) == int64(n) {
						close(all)
					}
					return nil
				}))
				if err != nil {
					return err
				}
				select {
				case <-all:
				case <-ctx.Done():
				}
				server.Shutdown() // waits for the pending completions
				return ctx.Err()
			},
			check: counter(func(context.Context) (int, error) {
				info, err := inspector.GetQueueInfo(queue)
				if err != nil {
					return 0, err
				}
				return info.Size, nil
			}).is(0),
			end: func() { _ = errors.Join(client.Close(), inspector.Close()) },
		}
		if err = inspector.DeleteQueue(queue, true); err == nil || errors.Is(err, asynq.ErrQueueNotFound) {
			err = loop(producers, func() (bool, error) {
				if sent.Add(1) > int64(n) {
					return false, nil
				}
				_, err := client.EnqueueContext(ctx, asynq.NewTask(messageType, payload), asynq.Queue(queue))
				return true, err
			})
		}
		if err != nil {
			r.end()
			return run{}, err
		}
		return r, nil
	}
}
