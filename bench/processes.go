package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/figures"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

var processesPart = part{name: "processes", extras: []extra{{"many processes on one table", manyProcesses}}}

const (
	processRows    = 40_000
	processRounds  = 5
	processWorkers = 8
	processConns   = 4
	// childVariable makes this program a consumer process and names its library. childDSN is its
	// database.
	childVariable, childDSN = "SETTLE_BENCH_CHILD", "SETTLE_BENCH_DSN"
)

// team is a number of processes and the server that they connect to.
type team struct {
	n        int
	variable string
	through  string
}

// teams has 4 processes twice, to show the overhead of the pooler.
var teams = []team{
	{1, "SETTLE_POSTGRES_DSN", ""},
	{4, "SETTLE_POSTGRES_DSN", ""},
	{4, "SETTLE_PGBOUNCER_DSN", "PgBouncer"},
	{16, "SETTLE_PGBOUNCER_DSN", "PgBouncer"},
	{64, "SETTLE_PGBOUNCER_DSN", "PgBouncer"},
}

// crew is a library whose consumers run in processes of their own.
type crew struct {
	name string
	fill func(ctx context.Context, pool *pgxpool.Pool, n int) error
	busy string                                                                          // a query for whether any rows remain
	work func(ctx context.Context, dsn string, count *childCounts) (func() error, error) // prepares a consumer, and returns a function that runs it until ctx is done
}

// childCounts holds the counters of one consumer process.
type childCounts struct {
	handled, empty atomic.Int64
	begin          chan struct{} // closed when the parent gives the start signal
}

// handle is the body of every handler. The first call reports that the process has started, and all
// calls wait for the start signal.
func (c *childCounts) handle() {
	if c.handled.Add(1) == 1 {
		fmt.Println("ready")
	}
	<-c.begin
}

// watchedSource counts empty claims, each of which a queue table reports to the runtime.
type watchedSource struct {
	settle.Source
	count *childCounts
}

func (s watchedSource) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	notify := r.Notify
	r.Notify = func(n settle.Notice) {
		if n.Kind == settle.NoticeReceiving {
			s.count.empty.Add(1)
		}
		notify(n)
	}
	return s.Source.Open(ctx, r)
}

var processCrews = []crew{
	{
		name: "settle",
		fill: func(ctx context.Context, pool *pgxpool.Pool, n int) error {
			if _, err := pool.Exec(ctx, "DROP TABLE IF EXISTS bench_jobs"); err != nil {
				return err
			}
			db, err := postgres.Wrap(pool, postgres.Options{})
			if err != nil {
				return err
			}
			defer db.Close()
			if err := db.Queue(sqlq.Standard("bench_jobs", "bench")).CreateTable(ctx); err != nil {
				return err
			}
			return insertRows(ctx, pool, n)
		},
		busy: "SELECT EXISTS (SELECT 1 FROM bench_jobs)",
		work: func(ctx context.Context, dsn string, count *childCounts) (func() error, error) {
			db, err := postgres.Open(dsn, postgres.Options{MaxConns: processConns})
			if err != nil {
				return nil, err
			}
			rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
			rt.Handle(watchedSource{db.Queue(sqlq.Standard("bench_jobs", "bench")), count}, func(context.Context, *settle.Delivery) settle.Outcome {
				count.handle()
				return settle.Ack()
			}, settle.Options{Workers: processWorkers})
			return func() error { return errors.Join(rt.Run(ctx), db.Close()) }, db.Pool().Ping(ctx)
		},
	},
	{
		name: "river",
		fill: func(ctx context.Context, pool *pgxpool.Pool, n int) error {
			migrator, err := rivermigrate.New(riverpgxv5.New(pool), &rivermigrate.Config{Logger: slog.New(slog.DiscardHandler)})
			if err == nil {
				_, err = migrator.Migrate(ctx, rivermigrate.DirectionUp, nil)
			}
			if err == nil {
				_, err = pool.Exec(ctx, "TRUNCATE river_job")
			}
			if err != nil {
				return err
			}
			client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				return err
			}
			return insertJobs(ctx, client, n)
		},
		busy: "SELECT EXISTS (SELECT 1 FROM river_job WHERE state IN ('available', 'running'))",
		work: func(ctx context.Context, dsn string, count *childCounts) (func() error, error) {
			config, err := pgxpool.ParseConfig(dsn)
			if err != nil {
				return nil, err
			}
			config.MaxConns = processConns
			pool, err := pgxpool.NewWithConfig(ctx, config)
			if err != nil {
				return nil, err
			}
			registry := river.NewWorkers()
			river.AddWorker(registry, river.WorkFunc(func(context.Context, *river.Job[riverArgs]) error {
				count.handle()
				return nil
			}))
			client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{
				Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: processWorkers}}, Workers: registry, Logger: slog.New(slog.DiscardHandler),
				FetchCooldown: 2 * time.Millisecond, FetchPollInterval: 20 * time.Millisecond, PollOnly: true,
			})
			if err != nil {
				return nil, err
			}
			return func() error {
				defer pool.Close()
				if err := client.Start(context.WithoutCancel(ctx)); err != nil {
					return err
				}
				<-ctx.Done()
				return client.Stop(context.WithoutCancel(ctx))
			}, pool.Ping(ctx)
		},
	},
}

func manyProcesses(ctx context.Context, w *sheet, scale int) error {
	n := max(processRows/scale, 2*processWorkers*teams[len(teams)-1].n) // so that every process gets rows
	fmt.Fprintf(w, "Processes with %d workers and %d connections each consume %s rows. Both libraries poll. settle deletes completed rows and River keeps them, "+
		"so compare how each scales, not one with the other. Timing starts when every process has its first row. Rounds: %d.\n\n",
		processWorkers, processConns, thousands(float64(n)), processRounds)
	measured := make(map[string][]teamRun)
	for range processRounds {
		for _, t := range teams {
			for _, library := range processCrews {
				if dsn := os.Getenv(t.variable); dsn != "" {
					r, err := library.measure(ctx, dsn, t.n, n)
					if err != nil {
						return fmt.Errorf("%s: %w", t.of(library), err)
					}
					measured[t.of(library)] = append(measured[t.of(library)], r)
				}
			}
		}
	}
	reportProcesses(w, measured)
	return nil
}

// of names a row of the report.
func (t team) of(library crew) string {
	return strings.TrimSpace(fmt.Sprintf("%s, %d processes %s", library.name, t.n, t.through))
}

func reportProcesses(w *sheet, measured map[string][]teamRun) {
	rows := [][]string{{"processes", "through", "library", "rows/s", "ratio to best so far", "transactions/row", "empty claims", "handled twice"}}
	best := make(map[string]float64)
	for _, t := range teams {
		for _, library := range processCrews {
			all := measured[t.of(library)]
			if all == nil {
				rows = append(rows, []string{fmt.Sprint(t.n), t.through, library.name, t.variable + " names no server", "", "", "", ""})
				continue
			}
			rates := each(all, func(r teamRun) float64 { return r.perSecond })
			transactions := each(all, func(r teamRun) float64 { return r.transactions })
			w.keep(t.of(library), "rows/s", rates...)
			w.keep(t.of(library), "transactions a row", transactions...)
			rate := figures.SpreadOf(rates).Median
			_, _, twice := of(all, func(r teamRun) float64 { return float64(r.twice) })
			best[library.name] = max(best[library.name], rate)
			share := rate / best[library.name]
			empty := "unknown"
			if library.name == "settle" {
				empty = spreadText(each(all, func(r teamRun) float64 { return float64(r.empty) }), 0)
			}
			rows = append(rows, []string{
				fmt.Sprint(t.n), t.through, library.name, spreadText(rates, 0), fmt.Sprintf("%.2f", share), spreadText(transactions, 2), empty, fmt.Sprint(twice),
			})
		}
	}
	table(w, rows)
}

// teamRun is the result of one run with many processes.
type teamRun struct {
	perSecond    float64 // rows
	transactions float64 // per row
	empty        int     // claims that found nothing
	twice        int     // rows handled more than once
}

func (c crew) measure(ctx context.Context, dsn string, processes, n int) (r teamRun, err error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	pool, err := pgxpool.New(ctx, dsn)
	if err != nil {
		return r, err
	}
	defer pool.Close()
	if err := c.fill(ctx, pool, n); err != nil {
		return r, err
	}
	children := make([]*child, processes)
	for i := range children {
		if children[i], err = c.start(ctx, dsn); err != nil {
			return r, err
		}
	}
	for _, one := range children {
		if err := one.hears("ready"); err != nil {
			return r, err
		}
	}
	before, err := commits(ctx, pool)
	if err != nil {
		return r, err
	}
	began := time.Now()
	for _, one := range children {
		if _, err := io.WriteString(one.in, "go\n"); err != nil {
			return r, err
		}
	}
	looks := 0
	for busy := true; busy; looks++ {
		wait(ctx, 25*time.Millisecond)
		if err := pool.QueryRow(ctx, c.busy).Scan(&busy); err != nil {
			return r, err
		}
	}
	r.perSecond = float64(n) / time.Since(began).Seconds()
	handled := 0
	for _, one := range children {
		count, empty, err := one.finish()
		if err != nil {
			return r, err
		}
		handled += count
		r.empty += empty
	}
	after, err := commits(ctx, pool)
	r.transactions = float64(after-before-int64(looks)) / float64(n)
	r.twice = handled - n
	return r, err
}

// commits returns the server's transaction count. A connection's transactions are included at the
// latest when it has closed.
func commits(ctx context.Context, pool *pgxpool.Pool) (n int64, err error) {
	err = pool.QueryRow(ctx, "SELECT xact_commit FROM pg_stat_database WHERE datname = current_database()", pgx.QueryExecModeExec).Scan(&n)
	return n, err
}

// child is a consumer process.
type child struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

func (c crew) start(ctx context.Context, dsn string) (*child, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, program)
	cmd.Env = append(os.Environ(), childVariable+"="+c.name, childDSN+"="+dsn)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &child{cmd, in, bufio.NewReader(out)}, cmd.Start()
}

func (c *child) hears(word string) error {
	line, err := c.out.ReadString('\n')
	if err == nil && strings.TrimSpace(line) != word {
		err = fmt.Errorf("a process says %q", line)
	}
	return err
}

// finish ends the process, and returns the number of rows that it handled and of its empty claims.
func (c *child) finish() (n, empty int, err error) {
	c.in.Close()
	_, err = fmt.Fscanln(c.out, &n, &empty)
	return n, empty, errors.Join(err, c.cmd.Wait())
}

// runChild is the main function of a consumer process. It consumes from the start signal until its
// standard input ends.
func runChild(ctx context.Context, library string) error {
	for _, c := range append(processCrews, batchCrew, keyCrew(1), keyCrew(3)) {
		if c.name != library {
			continue
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		count := childCounts{begin: make(chan struct{})}
		run, err := c.work(ctx, os.Getenv(childDSN), &count)
		if err != nil {
			return err
		}
		go func() {
			in := bufio.NewReader(os.Stdin)
			_, _ = in.ReadString('\n')
			close(count.begin)
			_, _ = io.Copy(io.Discard, in)
			cancel()
		}()
		err = run()
		fmt.Println(count.handled.Load(), count.empty.Load())
		return err
	}
	return fmt.Errorf("there is no library %q", library)
}
