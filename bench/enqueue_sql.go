package main

import (
	"context"
	"database/sql"
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/ThreeDotsLabs/watermill"
	watermillsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river"

	"github.com/settlemq/settle/sqlq"
)

// syncCommits makes a SQLite connection as durable as settle's Publish.
const syncCommits = "PRAGMA synchronous = FULL"

// tableSink returns a sink for an empty table.
func (d database) tableSink(ctx context.Context, table sqlq.Table, send func(*queueTable) func(context.Context, int) error) (sink, error) {
	t, err := d.create(ctx, table, 0)
	if err != nil {
		return sink{}, err
	}
	if d.name == "sqlite" {
		if _, err := t.sql.ExecContext(ctx, syncCommits); err != nil {
			t.end()
			return sink{}, err
		}
	}
	return sink{send: send(t), count: sqlCount(t.sql, "bench_jobs"), end: t.end}, nil
}

func (d database) settleSink(ctx context.Context) (sink, error) {
	return d.tableSink(ctx, standardTable(), func(t *queueTable) func(context.Context, int) error { return sendTo(t.queue) })
}

// insertSink sends one INSERT per call. On PostgreSQL a call has one message.
func (d database) insertSink(table sqlq.Table) func(context.Context) (sink, error) {
	const insert = "INSERT INTO bench_jobs (queue, headers, payload) VALUES "
	row := []any{"bench", typeHeader, payload}
	send := func(t *queueTable) func(context.Context, int) error {
		return func(ctx context.Context, n int) (err error) {
			if t.pgx != nil {
				_, err = t.pgx.Exec(ctx, insert+"($1, $2, $3)", row...)
			} else {
				_, err = t.sql.ExecContext(ctx, insert+strings.Repeat(",(?,?,?)", n)[1:], slices.Repeat(row, n)...)
			}
			return err
		}
	}
	return func(ctx context.Context) (sink, error) { return d.tableSink(ctx, table, send) }
}

func copySink(ctx context.Context) (sink, error) {
	row := []any{"bench", typeHeader, payload}
	return postgresDatabase.tableSink(ctx, standardTable(), func(t *queueTable) func(context.Context, int) error {
		return func(ctx context.Context, n int) error {
			_, err := t.pgx.CopyFrom(ctx, pgx.Identifier{"bench_jobs"}, []string{"queue", "headers", "payload"},
				pgx.CopyFromSlice(n, func(int) ([]any, error) { return row, nil }))
			return err
		}
	})
}

func riverSink(ctx context.Context) (sink, error) {
	pool, _, driver, err := riverTable(ctx)
	if err != nil {
		return sink{}, err
	}
	client, err := river.NewClient(driver, &river.Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return sink{}, err
	}
	if _, err := pool.Exec(ctx, "CHECKPOINT"); err != nil && !denied(err) {
		return sink{}, err
	}
	return sink{count: rowsOf(pool, "river_job"), end: pool.Close, send: func(ctx context.Context, n int) error {
		if n > 1 {
			return insertJobs(ctx, client, n)
		}
		_, err := client.Insert(ctx, riverArgs{Body: payload[:150]}, nil) // 200 bytes in base64
		return err
	}}, nil
}

func watermillPostgresSink(ctx context.Context) (sink, error) {
	pool, _, err := postgresPool(ctx, postgresConns)
	if err != nil {
		return sink{}, err
	}
	if _, err := pool.Exec(ctx, "CHECKPOINT"); err != nil && !denied(err) {
		return sink{}, err
	}
	return watermillSink(ctx, watermillsql.BeginnerFromPgx(pool), watermillsql.PostgreSQLQueueSchema{}, rowsOf(pool, "watermill_bench"), pool.Close)
}

// watermillSink uses the driver's defaults, because MySQL rejects Watermill's JSON values if the
// driver interpolates them.
func (s mysqlServer) watermillSink(ctx context.Context) (sink, error) {
	db, err := sql.Open("mysql", os.Getenv(s.variable))
	if err != nil {
		return sink{}, err
	}
	return watermillSink(ctx, watermillsql.BeginnerFromStdSQL(db), watermillsql.DefaultMySQLSchema{}, sqlCount(db, "watermill_bench"), func() { db.Close() })
}

// watermillSink publishes to Watermill's own table, which the first call creates.
func watermillSink(ctx context.Context, db watermillsql.ContextExecutor, schema watermillsql.SchemaAdapter, count counter, end func()) (sink, error) {
	publisher, err := watermillsql.NewPublisher(db, watermillsql.PublisherConfig{SchemaAdapter: schema, AutoInitializeSchema: true}, watermill.NopLogger{})
	if err == nil {
		_, err = db.ExecContext(ctx, "DROP TABLE IF EXISTS watermill_bench")
	}
	if err != nil {
		end()
		return sink{}, err
	}
	return sink{count: count, end: end, send: func(_ context.Context, n int) error {
		return publisher.Publish("bench", watermillMessages(n)...)
	}}, nil
}

func watermillMessages(n int) []*message.Message {
	messages := make([]*message.Message, n)
	for i := range messages {
		messages[i] = message.NewMessage(watermill.NewUUID(), payload)
		messages[i].Metadata.Set("type", messageType)
	}
	return messages
}

func goqiteSink(ctx context.Context) (sink, error) {
	q, db, end, err := goqiteQueue(ctx)
	if err == nil {
		_, err = db.ExecContext(ctx, syncCommits)
	}
	return sink{count: sqlCount(db, "goqite"), end: end, send: func(ctx context.Context, n int) error { return goqiteSend(ctx, q, db, n) }}, err
}
