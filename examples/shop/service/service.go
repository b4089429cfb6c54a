// Package service is the infrastructure that both programs share: connections, the outbox relay,
// health checks, the web UI and graceful shutdown.
package service

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// lease is how long the jobs and outbox records of a crashed process stay claimed.
const lease = 5 * time.Second

// Service is one process. It consumes through App, publishes through Outbox, and serves its
// internal endpoints on Inside.
type Service struct {
	Broker *rabbit.Broker
	DB     *postgres.DB
	Outbox *outbox.Box
	App    *app.App[*postgres.Queue]
	Inside *http.ServeMux

	address string // of Inside
}

// Main runs a program until SIGTERM or Ctrl+C. The program registers its handlers and calls
// [Service.Run].
func Main(name, inside string, program func(context.Context, *Service) error) {
	var (
		dsn     = flag.String("db", cmp.Or(os.Getenv("SETTLE_POSTGRES_DSN"), "postgres://postgres:postgres@localhost:5432/postgres"), "PostgreSQL URL")
		url     = flag.String("rabbit", cmp.Or(os.Getenv("SETTLE_RABBIT_URL"), "amqp://guest:guest@localhost:5672/"), "RabbitMQ URL")
		address = flag.String("inside", inside, "address for health checks, metrics and the web UI; do not expose it publicly")
	)
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	s, err := open(name, *dsn, *url)
	if err == nil {
		s.address = *address
		err = errors.Join(program(ctx, s), s.close())
	}
	if err != nil {
		slog.Error("service failed", "service", name, "err", err)
		os.Exit(1)
	}
}

// open does no I/O.
func open(name, dsn, url string) (*Service, error) {
	tel, metrics, err := telemetry()
	if err != nil {
		return nil, err
	}
	broker, err := rabbit.New(rabbit.Config{URLs: []string{url}, Name: name, Middleware: tel.Publishing()})
	if err != nil {
		return nil, err
	}
	db, err := postgres.Open(dsn, postgres.Options{})
	if err != nil {
		return nil, err
	}
	box := outbox.New(db, outbox.Standard(name+"_outbox"), outbox.Options{})
	jobs := sqlq.Jobs("jobs", "")
	jobs.Form = sqlq.Lease{For: lease}
	a := app.New(db, app.Config{Table: jobs, Telemetry: tel, UI: settleui.Options{Title: name, Outboxes: []*outbox.Box{box}}})
	s := &Service{Broker: broker, DB: db, Outbox: box, App: a, Inside: http.NewServeMux()}
	a.Runtime.Add(&outbox.Relay{
		Box: s.Outbox, Publisher: &rabbit.Publisher{Broker: s.Broker}, Lease: lease,
		Done: outbox.OnConfirm, Keep: 24 * time.Hour, // the consumer cannot mark records in this database
	})
	tel.Depth(s.Outbox.Place(), s.Outbox.Depth)
	s.Inside.Handle("GET /metrics", metrics)
	s.Inside.Handle("/", a.Health()) // /readyz and /livez
	s.Inside.Handle("/settle", a.UI())
	s.Inside.HandleFunc("GET /status", s.status)
	return s, nil
}

// Run creates the tables and calls prepare. It then runs the App and the functions in also until ctx
// is done. If one of them fails, Run stops the others.
//
// Kubernetes allows 30 s after SIGTERM. Handlers get 15 s to finish (Runtime.DrainTimeout), and
// closing takes at most another 15 s.
func (s *Service) Run(ctx context.Context, prepare func(context.Context) error, also ...func(context.Context) error) error {
	all, ctx := errgroup.WithContext(ctx)
	asked, enough := context.WithCancel(context.WithoutCancel(ctx)) // serve health checks during the drain
	all.Go(func() error { return Serve(asked, "operators", s.address, s.Inside) })
	all.Go(func() error {
		defer enough()
		if err := errors.Join(s.App.Migrate(ctx, s.Outbox.Migrations()), prepare(ctx)); err != nil {
			return err
		}
		parts, ctx := errgroup.WithContext(ctx)
		for _, part := range append(also, s.App.Run) {
			parts.Go(func() error { return part(ctx) })
		}
		return parts.Wait()
	})
	return all.Wait()
}

func (s *Service) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), 9*time.Second)
	defer cancel()
	return errors.Join(s.Broker.Close(ctx), s.DB.Close())
}
