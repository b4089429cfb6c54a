// Command jobs is a service with three job types on PostgreSQL: one that is enqueued in a
// transaction, a unique one that reports its progress and result, and a periodic one.
// The app adds retries, a timeout, crash isolation and retention. bench/riverjobs is the same service
// on River.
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
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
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

func addHandlers(router *job.Router) {
	sendEmail.Work(router, func(_ context.Context, e Email, _ *settle.Delivery) error {
		log.Println("welcome,", e.To)
		return nil
	})
	reindex.Work(router, func(ctx context.Context, r Reindex, _ *settle.Delivery) error {
		for shard := range int64(shards) {
			if ctx.Err() != nil { // the timeout, or a shutdown
				return context.Cause(ctx)
			}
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
}

func newApp(db *postgres.DB) (*app.App[*postgres.Queue], *postgres.Queue) {
	a := app.New(db, app.Config{})
	addHandlers(a.Router)
	queue := a.Queue("default", 8)
	a.Schedule("report", schedule.Cron("0 6 * * *", "UTC"), queue, dailyReport.Periodic(nil))
	return a, queue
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

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	db, err := postgres.Open(os.Getenv("DATABASE_URL"), postgres.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	a, queue := newApp(db)
	if err := a.Migrate(ctx); err != nil {
		log.Fatal(err)
	}
	go func() { log.Fatal(http.ListenAndServe("localhost:8080", api(db, queue))) }()
	if err := a.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
