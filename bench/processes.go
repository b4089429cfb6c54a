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
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

var processesPart = part{name: "processes", extras: []extra{{"many processes on one table", manyProcesses}}}

const (
	processRows    = 40_000
	processRounds  = 3
	processWorkers = 8
	processConns   = 4
	processesBar   = 0.9 // of the best
	// childVariable has this program be one of many consumers: it says which library, and childDSN where the table is.
	childVariable, childDSN = "SETTLE_BENCH_CHILD", "SETTLE_BENCH_DSN"
)

// crews are how many processes there are, and which server they work on.
var crews = []struct {
	n        int
	variable string
	through  string
}{{1, "SETTLE_POSTGRES_DSN", ""}, {4, "SETTLE_POSTGRES_DSN", ""}, {16, "SETTLE_PGBOUNCER_DSN", "PgBouncer"}, {64, "SETTLE_PGBOUNCER_DSN", "PgBouncer"}}

// crew is a library whose consumers run in processes of their own.
type crew struct {
	name string
	fill func(ctx context.Context, pool *pgxpool.Pool, n int) error
	busy string                                                                          // whether there is something left
	work func(ctx context.Context, dsn string, count *childCounts) (func() error, error) // readies a consumer, and returns what runs it until ctx ends
}

// childCounts are those of one process.
type childCounts struct {
	handled, empty atomic.Int64
	begin          chan struct{} // closed by the word
}

// handle is what a handler does. The first says that its process has started, and all wait until the others have.
func (c *childCounts) handle() {
	if c.handled.Add(1) == 1 {
		fmt.Println("ready")
	}
	<-c.begin
}

// watchedSource counts the claims that find nothing: a queue table tells the runtime of each.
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

func manyProcesses(ctx context.Context, w io.Writer, scale int) error {
	n := max(processRows/scale, 2*processWorkers*crews[len(crews)-1].n) // each process gets some
	fmt.Fprintf(w, "%d rows of 200 bytes, taken by so many processes with %d workers and a pool of %d connections each; %d rounds, settle and river alternating, medians (lowest to highest). "+
		"Both poll. The time runs from when every process has its first row. The bar: at least %.1f of the best of fewer processes.\n\n", n, processWorkers, processConns, processRounds, processesBar)
	rows := [][]string{{"processes", "through", "library", "rows/s", "of its best", "", "transactions a row", "claims that found nothing", "handled twice"}}
	best := make(map[string]float64)
	for _, c := range crews {
		dsn := os.Getenv(c.variable)
		if dsn == "" {
			rows = append(rows, []string{fmt.Sprint(c.n), c.through, noServiceError{c.variable + " names no server"}.what, "", "", "", "", "", ""})
			continue
		}
		measured := make(map[string][]teamRun)
		for range processRounds {
			for _, library := range processCrews {
				r, err := library.measure(ctx, dsn, c.n, n)
				if err != nil {
					return fmt.Errorf("%s, %d processes: %w", library.name, c.n, err)
				}
				measured[library.name] = append(measured[library.name], r)
			}
		}
		for _, library := range processCrews {
			all := measured[library.name]
			var took []time.Duration
			twice := 0
			for _, r := range all {
				took, twice = append(took, r.took), twice+r.twice
			}
			median := medianOf(took) // sorts them
			rate := func(d time.Duration) float64 { return float64(n) / d.Seconds() }
			best[library.name] = max(best[library.name], rate(median))
			share, bar, empty := rate(median)/best[library.name], "", "not known"
			if library.name == "settle" {
				bar, empty = verdict(share >= processesBar), fmt.Sprint(all[len(all)/2].empty)
			}
			rows = append(rows, []string{
				fmt.Sprint(c.n), c.through, library.name, fmt.Sprintf("%.0f (%.0f–%.0f)", rate(median), rate(took[len(took)-1]), rate(took[0])),
				fmt.Sprintf("%.2f", share), bar, fmt.Sprintf("%.2f", all[len(all)/2].transactions), empty, fmt.Sprint(twice),
			})
		}
	}
	table(w, rows)
	return nil
}

// teamRun is what one run of many processes came to.
type teamRun struct {
	took         time.Duration
	transactions float64 // a row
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
	team := make([]*child, processes)
	for i := range team {
		if team[i], err = c.start(ctx, dsn); err != nil {
			return r, err
		}
	}
	for _, one := range team {
		if err := one.hears("ready"); err != nil {
			return r, err
		}
	}
	before, err := commits(ctx, pool)
	if err != nil {
		return r, err
	}
	began := time.Now()
	for _, one := range team {
		if _, err := io.WriteString(one.in, "go\n"); err != nil {
			return r, err
		}
	}
	looks := 0
	for busy := true; busy; looks++ {
		pause(ctx, 25*time.Millisecond)
		if err := pool.QueryRow(ctx, c.busy).Scan(&busy); err != nil {
			return r, err
		}
	}
	r.took = time.Since(began)
	handled := 0
	for _, one := range team {
		count, empty, err := one.finish()
		if err != nil {
			return r, err
		}
		handled += count
		r.empty += empty
	}
	after, err := commits(ctx, pool)
	r.transactions, r.twice = float64(after-before-int64(looks))/float64(n), handled-n
	return r, err
}

// commits is how many transactions the server has counted. What a connection did is in it at the latest when it has closed.
func commits(ctx context.Context, pool *pgxpool.Pool) (n int64, err error) {
	err = pool.QueryRow(ctx, "SELECT xact_commit FROM pg_stat_database WHERE datname = current_database()", pgx.QueryExecModeExec).Scan(&n)
	return n, err
}

// child is one process of many.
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
	cmd.Env, cmd.Stderr = append(os.Environ(), childVariable+"="+c.name, childDSN+"="+dsn), os.Stderr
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

// finish ends the process, and returns how many rows it handled, and how many of its claims found none.
func (c *child) finish() (n, empty int, err error) {
	c.in.Close()
	_, err = fmt.Fscanln(c.out, &n, &empty)
	return n, empty, errors.Join(err, c.cmd.Wait())
}

// beChild is what such a process does: it works from the word until its standard input ends.
func beChild(ctx context.Context, library string) error {
	for _, c := range processCrews {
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
