// Command jobs is a service with three job types on PostgreSQL: one that is enqueued in a
// transaction, a unique one that reports its progress and result, and a periodic one.
// bench/riverjobs is the same service on River.
//
//	id=$(curl -s -d email=ann@example.com localhost:8080/users)
//	curl localhost:8080/jobs/$id         # the state and the progress
//	curl localhost:8080/jobs/$id/result  # waits for the result
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"net/http"
	"os"
	"os/signal"
	"time"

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
	Indexed struct{ Shards int64 }
	Report  struct{}
)

var (
	sendEmail   = job.Define[Email]("email.send")
	reindex     = job.Define[Reindex]("index.rebuild")
	dailyReport = job.Define[Report]("report.daily")
)

const shards = 10

// rebuildShard stands for slow work.
var rebuildShard = func(index string, shard int64) { time.Sleep(time.Second) }

func routes() *job.Router {
	router := job.NewRouter()
	sendEmail.Work(router, func(_ context.Context, e Email, _ *settle.Delivery) error {
		log.Println("welcome,", e.To)
		return nil
	})
	reindex.Work(router, func(ctx context.Context, r Reindex, _ *settle.Delivery) error {
		for shard := range int64(shards) {
			rebuildShard(r.Index, shard)
			if err := job.SetProgress(ctx, shard+1, shards, ""); err != nil {
				return err
			}
		}
		return job.SetResult(ctx, Indexed{Shards: shards})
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
	queue := db.Queue(sqlq.Jobs("jobs", "default"))
	return db, queue, queue.CreateTable(ctx)
}

// signUp enqueues the jobs for a new user in the caller's transaction, and returns the id of the
// index job.
func signUp(ctx context.Context, queue *postgres.Queue, tx pgx.Tx, address string) (string, error) {
	if _, err := sendEmail.Enqueue(ctx, queue.In(tx), Email{To: address}); err != nil {
		return "", err
	}
	return reindex.Enqueue(ctx, queue.In(tx), Reindex{Index: "users"}, job.Unique("users"))
}

func api(db *postgres.DB, queue *postgres.Queue) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /users", func(w http.ResponseWriter, r *http.Request) {
		var id string
		err := pgx.BeginFunc(r.Context(), db.Pool(), func(tx pgx.Tx) (err error) {
			id, err = signUp(r.Context(), queue, tx, r.FormValue("email"))
			return err
		})
		reply(w, json.Number(id), err)
	})
	mux.HandleFunc("GET /jobs/{id}", func(w http.ResponseWriter, r *http.Request) {
		j, err := queue.Job(r.Context(), r.PathValue("id"), "default.dead")
		reply(w, map[string]any{"state": j.Status, "final": j.Final, "progress": j.Progress}, err)
	})
	mux.HandleFunc("GET /jobs/{id}/result", func(w http.ResponseWriter, r *http.Request) {
		result, err := job.Wait[Indexed](r.Context(), queue, r.PathValue("id"))
		reply(w, result, err)
	})
	return mux
}

func reply(w http.ResponseWriter, value any, err error) {
	switch {
	case errors.Is(err, sqlq.ErrNotFound):
		http.Error(w, "no such job", http.StatusNotFound)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	default:
		_ = json.NewEncoder(w).Encode(value)
	}
}

func work(ctx context.Context, db *postgres.DB, queue *postgres.Queue) error {
	scheduler := &schedule.Scheduler{DB: db, Entries: []schedule.Entry{
		{Name: "report", When: schedule.Cron("0 6 * * *", "UTC"), To: queue, Message: dailyReport.Periodic(nil)},
	}}
	if err := scheduler.CreateTable(ctx); err != nil {
		return err
	}
	rt := &settle.Runtime{}
	rt.Handle(queue, routes().Handler(), settle.JobOptions(8, "default.dead"))
	rt.Add(scheduler, queue.Retention(sqlq.Retention{KeepProcessed: 24 * time.Hour}))
	return rt.Run(ctx)
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	db, queue, err := open(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	go func() { log.Fatal(http.ListenAndServe("localhost:8080", api(db, queue))) }()
	if err := work(ctx, db, queue); err != nil {
		log.Fatal(err)
	}
}
