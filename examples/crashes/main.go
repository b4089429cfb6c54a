// Crashes shows a service that survives a job whose handler kills the process. It restarts its
// worker as Kubernetes would, until that job is dead-lettered and the others are done. It uses SQLite
// and needs no server.
//
//	go run ./examples/crashes
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// workerEnv holds the path of the database in a worker process.
const workerEnv = "CRASHES_WORKER"

func main() {
	program.Main("crashes", "", func(ctx context.Context, out io.Writer) error {
		if path := os.Getenv(workerEnv); path != "" {
			return work(ctx, path)
		}
		return supervise(ctx, out)
	})
}

var resizeImage = job.Define[string]("image.resize")

func newApp(db *sqlite.DB) *app.App[*sqlite.Queue] {
	table := sqlq.Jobs("jobs", "")
	table.Form = sqlq.Lease{For: time.Second} // so that the example recovers quickly
	return app.New(db, app.Config{Table: table})
}

func resize(_ context.Context, file string, _ *settle.Delivery) error {
	if file == "huge.png" {
		go func() { panic("out of memory") }() // nothing can recover a panic in another goroutine
		select {}
	}
	time.Sleep(100 * time.Millisecond)
	fmt.Printf("resized %s\n", file)
	return nil
}

// work handles jobs until the queue is empty.
func work(ctx context.Context, path string) error {
	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return err
	}
	defer db.Close()
	a := newApp(db)
	resizeImage.Work(a.Router, resize)
	queue := a.Queue("images", 8) // the app isolates crashes by default

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for range time.Tick(100 * time.Millisecond) {
			if left, err := queue.Len(ctx); err == nil && left == 0 {
				stop()
			}
		}
	}()
	return a.Run(ctx)
}

// supervise enqueues the jobs, restarts the worker after each crash and prints the dead letters.
func supervise(ctx context.Context, out io.Writer) error {
	dir, err := os.MkdirTemp("", "crashes")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "jobs.db")
	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return err
	}
	defer db.Close()
	a := newApp(db)
	if err := a.Migrate(ctx); err != nil {
		return err
	}
	files := []string{"huge.png"}
	for i := range 11 {
		files = append(files, fmt.Sprintf("photo%d.png", i))
	}
	if _, err := resizeImage.EnqueueMany(ctx, a.EnqueueOnly("images"), files); err != nil {
		return err
	}

	for {
		worker := exec.CommandContext(ctx, os.Args[0])
		worker.Env = append(os.Environ(), workerEnv+"="+path)
		worker.Stdout = out
		err := worker.Run()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err == nil {
			break
		}
		if worker.ProcessState.ExitCode() != 2 { // the status of a panic
			return fmt.Errorf("worker: %w", err)
		}
		fmt.Fprintln(out, "the worker crashed; restarting it")
	}

	var dead string
	err = db.SQL().QueryRowContext(ctx, `SELECT group_concat(payload || ' (' || cause || ')') FROM jobs WHERE queue = 'images.dead'`).Scan(&dead)
	fmt.Fprintln(out, "dead letters:", dead)
	return err
}
