// Command riverjobs is examples/jobs written for River, to compare their lengths. It has three job
// types on PostgreSQL: one that is enqueued in a transaction, a unique one that reports its progress
// and result, and a periodic one.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
	"github.com/riverqueue/river/rivertype"
	"github.com/robfig/cron/v3"
)

type (
	Email   struct{ To string }
	Reindex struct{ Index string }
	Indexed struct{ Shards int64 }
	Report  struct{}
)

func (Email) Kind() string   { return "email.send" }
func (Reindex) Kind() string { return "index.rebuild" }
func (Report) Kind() string  { return "report.daily" }

const shards = 10

// rebuildShard stands for slow work.
var rebuildShard = func(index string, shard int64) { time.Sleep(time.Second) }

func sendEmail(_ context.Context, j *river.Job[Email]) error {
	log.Println("welcome,", j.Args.To)
	return nil
}

func workers() *river.Workers {
	all := river.NewWorkers()
	river.AddWorker(all, river.WorkFunc(sendEmail))
	river.AddWorker(all, river.WorkFunc(func(ctx context.Context, j *river.Job[Reindex]) error {
		for shard := range int64(shards) {
			rebuildShard(j.Args.Index, shard)
			progress := &river.JobUpdateParams{Output: map[string]int64{"Done": shard + 1, "Total": shards}}
			if _, err := river.ClientFromContext[pgx.Tx](ctx).JobUpdate(ctx, j.ID, progress); err != nil {
				return err
			}
		}
		return river.RecordOutput(ctx, Indexed{Shards: shards})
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
		Queues:  map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 8}},
		Workers: workers(), PeriodicJobs: []*river.PeriodicJob{report},
	})
	return pool, client, err
}

// signUp enqueues the jobs for a new user in the caller's transaction, and returns the id of the
// index job.
func signUp(ctx context.Context, client *river.Client[pgx.Tx], tx pgx.Tx, address string) (int64, error) {
	if _, err := client.InsertTx(ctx, tx, Email{To: address}, nil); err != nil {
		return 0, err
	}
	inserted, err := client.InsertTx(ctx, tx, Reindex{Index: "users"}, &river.InsertOpts{UniqueOpts: river.UniqueOpts{ByArgs: true}})
	if err != nil {
		return 0, err
	}
	return inserted.Job.ID, nil
}

func api(pool *pgxpool.Pool, client *river.Client[pgx.Tx]) http.Handler {
	get := func(r *http.Request) (*rivertype.JobRow, error) {
		id, _ := strconv.ParseInt(r.PathValue("id"), 10, 64) // no job has the id 0
		return client.JobGet(r.Context(), id)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /users", func(w http.ResponseWriter, r *http.Request) {
		var id int64
		err := pgx.BeginFunc(r.Context(), pool, func(tx pgx.Tx) (err error) {
			id, err = signUp(r.Context(), client, tx, r.FormValue("email"))
			return err
		})
		reply(w, id, err)
	})
	mux.HandleFunc("GET /jobs/{id}", func(w http.ResponseWriter, r *http.Request) {
		j, err := get(r)
		if err != nil {
			reply(w, nil, err)
			return
		}
		reply(w, map[string]any{"state": j.State, "progress": json.RawMessage(j.Output())}, nil)
	})
	mux.HandleFunc("GET /jobs/{id}/result", func(w http.ResponseWriter, r *http.Request) {
		j, err := get(r)
		for ; err == nil && j.FinalizedAt == nil; j, err = get(r) {
			time.Sleep(100 * time.Millisecond)
		}
		switch {
		case err != nil:
			reply(w, nil, err)
		case j.State != rivertype.JobStateCompleted:
			reply(w, nil, fmt.Errorf("the job ended as %s", j.State))
		default:
			reply(w, json.RawMessage(j.Output()), nil)
		}
	})
	return mux
}

func reply(w http.ResponseWriter, value any, err error) {
	switch {
	case errors.Is(err, river.ErrNotFound):
		http.Error(w, "no such job", http.StatusNotFound)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	default:
		_ = json.NewEncoder(w).Encode(value)
	}
}

func work(ctx context.Context, client *river.Client[pgx.Tx]) error {
	if err := client.Start(context.WithoutCancel(ctx)); err != nil {
		return err
	}
	<-ctx.Done()
	return client.Stop(context.WithoutCancel(ctx))
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	pool, client, err := open(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	go func() { log.Fatal(http.ListenAndServe("localhost:8080", api(pool, client))) }()
	if err := work(ctx, client); err != nil {
		log.Fatal(err)
	}
}
