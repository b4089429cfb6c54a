package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file sets up a service with a large table and a backlog. lists_large_tasks.go times an
// operator's work on it.

const (
	largeListsPrefix = "lists-large-"
	// largeListsLimit bounds a part. Most of its time goes into loading the table.
	largeListsLimit = 20 * time.Minute

	largeQueues    = 5
	largeCompleted = 2_000_000
	largeScheduled = 200_000
	largeDead      = 50_000
	largeBacklog   = 500_000
	largeJobTime   = 2 * time.Second
	loadStep       = 100_000 // rows per INSERT

	// keyIndex is the optional index that the manual recommends for searches by key.
	keyIndex = "CREATE INDEX bench_jobs_msg_key ON bench_jobs (msg_key)"

	dropAppTables = "DROP TABLE IF EXISTS bench_jobs, bench_jobs_steps, bench_jobs_batches, bench_jobs_batch_parts, bench_schedules, bench_settle_control"

	largeListsMethod = "An app with its defaults has five queues with 8 workers each. Its table has 2 million completed jobs, 200,000 scheduled\n" +
		"ones and 50,000 dead letters, and one queue has a backlog of 500,000 jobs of 2 s. Every job has its own key, and the key\n" +
		"column has an index. Pages are requested from the app's handler, and each command is a new process. Every result is checked.\n" +
		"Times are in milliseconds, as the median of 5 calls."
)

var largeJob = job.Define[struct{ Order int }](messageType)

// largeService is an app on a large table.
type largeService struct {
	*queueTable
	scale   int
	command string // the path of the settle command
	started atomic.Int64

	app     *app.Base
	backlog sqlq.Browser // the queue that has the backlog
}

// largeListsParts returns the parts that time the web UI and the command.
func largeListsParts() []part {
	return []part{
		largeListsPart(postgresDatabase, func(ctx context.Context, s *largeService, dsn string) (func() error, error) {
			db, err := postgres.Open(dsn, postgres.Options{})
			if err != nil {
				return nil, err
			}
			return db.Close, assembleLargeService(ctx, s, db)
		}),
		largeListsPart(mysqlDatabase, func(ctx context.Context, s *largeService, dsn string) (func() error, error) {
			db, err := mysql.Open(dsn, mysql.Options{})
			if err != nil {
				return nil, err
			}
			return db.Close, assembleLargeService(ctx, s, db)
		}),
	}
}

// largeListsPart returns the part of one database. If assemble returns a function, that closes the database.
func largeListsPart(d database, assemble func(ctx context.Context, s *largeService, dsn string) (func() error, error)) part {
	measure := func(ctx context.Context, w *sheet, scale int) (err error) {
		fmt.Fprintf(w, "%s\n\n", largeListsMethod)
		dir, err := os.MkdirTemp("", "bench")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		s := &largeService{scale: scale, command: filepath.Join(dir, "settle")}
		if err := s.buildCommand(ctx); err != nil {
			return err
		}
		if s.queueTable, err = d.connect(ctx, standardTable()); err != nil {
			return err
		}
		s.database = d
		defer s.end()
		if err := s.dropTables(ctx); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, s.dropTables(context.WithoutCancel(ctx))) }()
		closeDB, err := assemble(ctx, s, os.Getenv(d.variable))
		if closeDB != nil {
			defer closeDB()
		}
		if err != nil {
			return err
		}
		if err := s.load(ctx); err != nil {
			return err
		}
		return s.whileRunning(ctx, func(ctx context.Context) error { return s.measure(ctx, w) })
	}
	return part{name: largeListsPrefix + d.name, set: listsSet, about: d.about, extras: []extra{{d.title, measure}}}
}

// buildCommand builds the settle command, which belongs to another workspace.
func (s *largeService) buildCommand(ctx context.Context) error {
	build := exec.CommandContext(ctx, "go", "build", "-o", s.command, ".")
	build.Dir = filepath.Join("..", "cmd", "settle")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("building the command in %s: %w\n%s", build.Dir, err, out)
	}
	return nil
}

func (s *largeService) dropTables(ctx context.Context) error {
	_, err := s.sql.ExecContext(ctx, dropAppTables)
	return err
}

// assembleLargeService creates the app and its tables.
func assembleLargeService[Q app.Queue](ctx context.Context, s *largeService, db app.DB[Q]) error {
	a := app.New(db, app.Config{TablePrefix: "bench_", Logger: errorLogger, UI: openUI})
	for i := range largeQueues {
		if q := a.Queue(queueName(i), presetWorkers); i == 0 {
			s.backlog = any(q).(sqlq.Browser)
		}
	}
	largeJob.Work(a.Router, func(ctx context.Context, _ struct{ Order int }, _ *settle.Delivery) error {
		s.started.Add(1)
		wait(ctx, largeJobTime)
		return nil
	})
	s.app = a.Base
	return a.Migrate(ctx)
}

// load fills the table, oldest jobs first. The completed jobs span six days, so none is purged.
func (s *largeService) load(ctx context.Context) error {
	began := time.Now()
	const day = 24 * 60 * 60
	spread := func(from, seconds, rows int) string {
		return s.after(fmt.Sprintf("%d + FLOOR(n.i * %f)", from, float64(seconds*s.scale)/float64(rows)))
	}
	anyQueue := fmt.Sprintf("CONCAT('bench', n.i %% %d", largeQueues)
	for _, rows := range []struct {
		state           sqlq.JobState
		n               int
		columns, values string
	}{
		{
			sqlq.JobCompleted, largeCompleted, "queue, attempt, final_state, processed_at, retry_after",
			anyQueue + "), 2, 'succeeded', " + spread(-6*day, 6*day-3600, largeCompleted) + ", " + s.after(fmt.Sprint(200*365*day)),
		},
		{sqlq.JobDead, largeDead, "queue, attempt, final_state, cause, retry_after", anyQueue + ", '.dead'), 2, 'dead', 'failed', " + spread(-day, day-3600, largeDead)},
		{sqlq.JobScheduled, largeScheduled, "queue, retry_after", anyQueue + "), " + spread(day, day, largeScheduled)},
		{sqlq.JobReady, largeBacklog, "queue, retry_after", "'" + queueName(0) + "', " + spread(-3600, 3000, largeBacklog)},
	} {
		for first, n := 0, rows.n/s.scale; first < n; first += loadStep {
			// MySQL limits a recursion to 1,000 steps, so the rows come from a cross join.
			_, err := s.sql.ExecContext(ctx, fmt.Sprintf("INSERT INTO bench_jobs (headers, payload, msg_key, %s) "+
				"WITH RECURSIVE d (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 999) SELECT '%s', '%s', CONCAT('%s-', n.i), %s "+
				"FROM (SELECT %d + 1000 * a.i + b.i AS i FROM d AS a, d AS b WHERE a.i < %d) AS n WHERE n.i < %d ORDER BY n.i",
				rows.columns, typeHeader, payload, rows.state, rows.values, first, loadStep/1000, n))
			if err != nil {
				return fmt.Errorf("inserting %s jobs: %w", rows.state, err)
			}
		}
	}
	if _, err := s.sql.ExecContext(ctx, keyIndex); err != nil {
		return err
	}
	err := s.refresh(ctx, true)
	log.Printf("%s: loading the table took %v", s.title, time.Since(began).Round(time.Second))
	return err
}

// whileRunning runs the app, and calls work once the workers of the backlog are busy.
func (s *largeService) whileRunning(ctx context.Context, work func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stopped := make(chan error, 1)
	go func() {
		stopped <- s.app.Run(ctx)
		cancel()
	}()
	for s.started.Load() < 2*presetWorkers && ctx.Err() == nil {
		wait(ctx, 50*time.Millisecond)
	}
	err := work(ctx)
	cancel()
	return errors.Join(err, <-stopped)
}
