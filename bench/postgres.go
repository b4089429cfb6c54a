package main

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

var postgresPart = part{name: "postgres", about: aboutPostgres, comparisons: postgresComparisons}

const (
	postgresConns = 16
	manyWorkers   = 2000 // as in River's own benchmark
)

func postgresDSN() (string, error) {
	if dsn := os.Getenv("SETTLE_POSTGRES_DSN"); dsn != "" {
		return dsn, nil
	}
	return "", noServiceError{"SETTLE_POSTGRES_DSN names no server"}
}

// postgresWithout drops a table and opens a settle database.
func postgresWithout(ctx context.Context, table string, o postgres.Options) (*postgres.DB, error) {
	dsn, err := postgresDSN()
	if err != nil {
		return nil, err
	}
	db, err := postgres.Open(dsn, o)
	if err == nil {
		_, err = db.Pool().Exec(ctx, "DROP TABLE IF EXISTS "+table)
	}
	return db, err
}

// aboutPostgres describes the server and the settings that determine the cost of a commit.
func aboutPostgres(ctx context.Context) (string, error) {
	pool, _, err := postgresPool(ctx, 1)
	if err != nil {
		return "", err
	}
	defer pool.Close()
	var about string
	err = pool.QueryRow(ctx, `SELECT 'PostgreSQL ' || current_setting('server_version') || ', fsync ' || current_setting('fsync') ||
		', synchronous_commit ' || current_setting('synchronous_commit') || ', shared_buffers ' || current_setting('shared_buffers')`).Scan(&about)
	return about, err
}

func postgresComparisons() []comparison {
	ours := func(name string, workers int) contestant {
		return contestant{
			name: name, settings: fmt.Sprintf("%d workers, pool of %d", workers, postgresConns),
			done:    "the row's DELETE is committed, fenced on its attempt and lease",
			prepare: postgresDatabase.consume(standardTable(), settleTable(settle.Options{Workers: workers}, 0)),
		}
	}
	return []comparison{{
		name: "watermill-sql", messages: 100000, base: "watermill-sql, batches of 1",
		work: "Consume a backlog. The contestants differ in when a message is done.",
		contestants: []contestant{
			ours("settle", manyWorkers), ours("settle, 8 workers", 8), watermillSQL(1, 100), watermillSQL(100, 10), watermillTopic(10),
		},
	}}
}

// counting counts the statements and round trips of a pool.
type counting struct{ statements, trips atomic.Int64 }

func (c *counting) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	c.statements.Add(1)
	c.trips.Add(1)
	return ctx
}
func (c *counting) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func (c *counting) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	c.trips.Add(1)
	return ctx
}

func (c *counting) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {
	c.statements.Add(1)
}
func (c *counting) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData) {}

// notes returns the statements and round trips per message, for the n messages since the last call.
func (c *counting) notes(n int) map[string]float64 {
	return map[string]float64{
		"statements":  float64(c.statements.Swap(0)) / float64(n),
		"round trips": float64(c.trips.Swap(0)) / float64(n),
	}
}

func (c *counting) reset() {
	c.statements.Store(0)
	c.trips.Store(0)
}

// postgresPool returns a pool and the counter of its statements and round trips.
func postgresPool(ctx context.Context, conns int32) (*pgxpool.Pool, *counting, error) {
	dsn, err := postgresDSN()
	if err != nil {
		return nil, nil, err
	}
	config, err := pgxpool.ParseConfig(dsn)
	if err != nil {
		return nil, nil, err
	}
	count := &counting{}
	config.MaxConns = conns
	config.ConnConfig.Tracer = count
	pool, err := pgxpool.NewWithConfig(ctx, config)
	return pool, count, err
}

// postgresQueue recreates a table and fills it. It returns the queue and a separate pool for other
// statements.
func postgresQueue(ctx context.Context, n int, form sqlq.Form) (*postgres.DB, *postgres.Queue, *pgxpool.Pool, *counting, error) {
	pool, count, err := postgresPool(ctx, postgresConns)
	if err != nil {
		return nil, nil, nil, nil, err
	}
	db, queue, err := openQueue(form, os.Getenv("SETTLE_POSTGRES_DSN"))
	if err == nil {
		_, err = pool.Exec(ctx, "DROP TABLE IF EXISTS bench_jobs")
	}
	if err == nil {
		err = queue.CreateTable(ctx)
	}
	if err == nil {
		err = fill(ctx, queue, n)
	}
	if err == nil {
		_, err = pool.Exec(ctx, "VACUUM ANALYZE bench_jobs")
	}
	if err == nil {
		if _, err = pool.Exec(ctx, "CHECKPOINT"); denied(err) {
			err = nil
		}
	}
	count.reset()
	return db, queue, pool, count, err
}

// openQueue opens the table of the benchmarks.
func openQueue(form sqlq.Form, dsn string) (*postgres.DB, *postgres.Queue, error) {
	db, err := postgres.Open(dsn, postgres.Options{MaxConns: postgresConns})
	if err != nil {
		return nil, nil, err
	}
	table := sqlq.Standard("bench_jobs", "bench")
	table.Form = form
	return db, db.Queue(table), nil
}
