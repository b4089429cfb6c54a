// Crashes shows a service that survives a job whose handler kills the process. It restarts its
// worker as Kubernetes would, until that job is dead-lettered and the others are done. It uses SQLite
// and needs no server.
//
//	go run ./examples/crashes
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// workerEnv holds the path of the database in a worker process.
const workerEnv = "CRASHES_WORKER"

func main() {
	var err error
	if path := os.Getenv(workerEnv); path != "" {
		err = work(context.Background(), path)
	} else {
		err = supervise(context.Background(), os.Stdout)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func images(db *sqlite.DB) *sqlite.Queue {
	table := sqlq.Standard("jobs", "images")
	table.Form = sqlq.Lease{For: time.Second} // so that the example recovers quickly
	return db.Queue(table)
}

func resize(_ context.Context, d *settle.Delivery) settle.Outcome {
	if string(d.Body) == "huge.png" {
		go func() { panic("out of memory") }() // nothing can recover a panic in another goroutine
		select {}
	}
	time.Sleep(100 * time.Millisecond)
	fmt.Printf("resized %s\n", d.Body)
	return settle.Ack()
}

// work handles jobs until the queue is empty.
func work(ctx context.Context, path string) error {
	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return err
	}
	defer db.Close()
	queue := images(db)
	var rt settle.Runtime
	rt.Handle(queue, resize, settle.Options{Workers: 8, MaxAttempts: 3, MaxCrashes: 2, DeadLetter: "images.dead"})

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for range time.Tick(100 * time.Millisecond) {
			if left, err := queue.Len(ctx); err == nil && left == 0 {
				stop()
			}
		}
	}()
	return rt.Run(ctx)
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
	jobs := []settle.Message{{Body: []byte("huge.png")}}
	for i := range 11 {
		jobs = append(jobs, settle.Message{Body: fmt.Appendf(nil, "photo%d.png", i)})
	}
	if err := errors.Join(images(db).CreateTable(ctx), images(db).Publish(ctx, jobs...)); err != nil {
		return err
	}

	for {
		worker := exec.CommandContext(ctx, os.Args[0])
		worker.Env = append(os.Environ(), workerEnv+"="+path)
		worker.Stdout = out
		err := worker.Run()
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
