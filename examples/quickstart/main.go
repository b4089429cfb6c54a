// Command quickstart delivers webhooks from a queue in a SQLite file.
//
//	go run ./examples/quickstart
//
// It starts a flaky endpoint in this process, enqueues webhooks and delivers them with several
// workers. A 2xx response acknowledges the message, and a 3xx or 4xx dead-letters it. A 5xx, a timeout
// or a connection error is retried with exponential backoff, up to the attempt limit.
//
// With -db the file is kept, and known events are not enqueued again. Kill the process and run it
// again, and it delivers the rest.
//
// With -ui it prints the address of the web UI and keeps running. It then also runs a sample shop
// with typed jobs in every state, a shared limit, schedules and an outbox; see shop.go. The shop has
// problems for the UI to report, such as a failing job type and a stalled queue; see shop_trouble.go.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// settings holds the command-line flags.
type settings struct {
	db, events, format, url string
	workers                 int
	attempts                int
	timeout                 time.Duration
	verbose, ui             bool
}

const deadGroup = "webhooks.dead"

// lease is how long the in-flight messages of a killed process stay claimed.
const lease = 5 * time.Second

func main() {
	var s settings
	flag.StringVar(&s.db, "db", "", "SQLite file (default: a temporary file, deleted on exit)")
	flag.StringVar(&s.events, "events", "", "file of JSON events (default: a generated sample)")
	flag.StringVar(&s.format, "format", "auto", "format of -events: jsonl (one JSON value per line), json (an array, or pretty-printed values) or auto")
	flag.StringVar(&s.url, "url", "", "endpoint to deliver to (default: a flaky endpoint in this process)")
	flag.IntVar(&s.workers, "workers", 8, "number of concurrent deliveries")
	flag.IntVar(&s.attempts, "attempts", 5, "attempts before an event is dead-lettered")
	flag.DurationVar(&s.timeout, "timeout", time.Second, "timeout of one HTTP request")
	flag.BoolVar(&s.ui, "ui", false, "serve the web UI with sample jobs, and keep running until Ctrl+C")
	flag.BoolVar(&s.verbose, "v", false, "write debug logs to standard error")
	flag.Parse()
	if flag.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "quickstart: unexpected argument %q; -help lists the flags\n", flag.Arg(0))
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, s, os.Stdout, os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "quickstart:", err)
		os.Exit(1)
	}
}

// redacted returns an address without its password.
func redacted(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return address
	}
	return u.Redacted()
}

// run delivers until the queue is empty, or until ctx ends.
func run(ctx context.Context, s settings, out, errs io.Writer) (err error) {
	endpoint := s.url
	if endpoint == "" {
		flaky, err := startFlaky(s.timeout)
		if err != nil {
			return err
		}
		defer flaky.close()
		endpoint = flaky.url
	} else if u, err := url.Parse(endpoint); err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return errors.New("-url is not an HTTP URL such as http://localhost:8080/hooks") // the value may hold a password
	}
	switch {
	case s.timeout <= 0:
		return fmt.Errorf("-timeout %v: must be positive, such as 1s", s.timeout)
	case s.workers < 1:
		return fmt.Errorf("-workers %d: must be at least 1", s.workers)
	case s.attempts < 1:
		return fmt.Errorf("-attempts %d: must be at least 1", s.attempts)
	}
	events, err := read(s.events, s.format)
	if err != nil {
		return fmt.Errorf("nothing was enqueued: %w", err)
	}
	path := s.db
	if path == "" {
		dir, err := os.MkdirTemp("", "quickstart")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		path = filepath.Join(dir, "webhooks.db")
	}

	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	table := sqlq.Standard("webhooks", "webhooks")
	table.Form = sqlq.Lease{For: lease}
	queue := db.Queue(table)
	if err := queue.CreateTable(ctx); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	added, err := enqueue(ctx, db, queue, events)
	if err != nil {
		return fmt.Errorf("enqueuing into %s: %w", path, err)
	}
	fmt.Fprintf(out, "%d webhooks enqueued, %d already known; delivering to %s\n", added.fresh, added.known, redacted(endpoint))

	level := slog.LevelError
	if s.verbose {
		level = slog.LevelDebug
	}
	tally := &tally{source: queue.Name()}
	rt := &settle.Runtime{
		Logger:   slog.New(slog.NewTextHandler(errs, &slog.HandlerOptions{Level: level})),
		Observer: tally,
	}
	deliver := &deliverer{
		client:  newClient(s.timeout),
		url:     endpoint,
		backoff: settle.Backoff{Base: 200 * time.Millisecond, Max: 2 * time.Second},
	}
	defer deliver.client.CloseIdleConnections()
	rt.Handle(queue, deliver.handle, settle.Options{Workers: s.workers, MaxAttempts: s.attempts, DeadLetter: deadGroup})
	again := "This file is temporary and is deleted now. Use -db FILE to keep it, or -ui to redrive dead letters from the web UI."
	command := "go run ./cmd/settle -url sqlite:" + path + " -table webhooks dead redrive -all " + deadGroup
	if s.db != "" {
		again = "To deliver them again: run with -ui and press Redrive. Or redrive them with\n  " + command + "\nand run the quickstart again."
	}
	running, done := context.WithCancel(ctx)
	defer done()
	if s.ui {
		shop, err := startShop(running, rt)
		if err != nil {
			return fmt.Errorf("starting the sample shop: %w", err)
		}
		defer func() { _ = shop.close() }() // its data is temporary
		options := shop.uiOptions()
		options.Logger = slog.New(slog.NewTextHandler(errs, nil)) // prints every change
		page, err := servePage(settleui.New(rt, options))
		if err != nil {
			return err
		}
		defer page.close()
		fmt.Fprintln(out, "web UI:", page.url)
		again = "To deliver them again: press Redrive on " + page.url + ", or run\n  " + command + "\nPress Ctrl+C to exit."
	}

	ended := make(chan error, 1)
	go func() {
		defer done()
		ended <- rt.Run(running)
	}()
	watch(running, queue, tally, lease, out)
	if s.ui && running.Err() == nil {
		err := tally.summary(context.WithoutCancel(ctx), db, queue, path, again, out)
		if err == nil {
			<-running.Done()
		}
		done()
		return errors.Join(err, <-ended)
	}
	done()
	if err := <-ended; err != nil {
		return err
	}
	return tally.summary(context.WithoutCancel(ctx), db, queue, path, again, out)
}
