// Package dbserver connects an example program to PostgreSQL and gives it a schema of its own.
package dbserver

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/sqlq/postgres"
)

// Example is the body of an example. It creates its tables in db and prints the results to out.
type Example func(ctx context.Context, db *postgres.DB, out io.Writer) error

// Absent is the format of the message for an unreachable server.
const Absent = "cannot connect to the database at %v; start one with `docker run -d -p 5432:5432 -e POSTGRES_PASSWORD=postgres postgres:18`, or set -dsn"

// Local is the DSN of the server that [Absent] tells the user to start.
const Local = "postgres://postgres:postgres@localhost:5432/postgres"

// Postgres is the main function of a PostgreSQL example. It parses -dsn and runs the example in a
// temporary schema.
func Postgres(name string, example Example) {
	dsn := flag.String("dsn", "", "database URL, such as postgres://user:password@host/database (default $SETTLE_POSTGRES_DSN or localhost)")
	program.Main(name, Absent, func(ctx context.Context, out io.Writer) error {
		return InSchema(ctx, cmp.Or(*dsn, os.Getenv("SETTLE_POSTGRES_DSN"), Local), name, example, out)
	})
}

// InSchema runs an example in a new schema, which it drops afterwards. It first drops any schema
// left over from an earlier run.
func InSchema(ctx context.Context, dsn, name string, example Example, out io.Writer) (err error) {
	schema := "settle_example_" + strings.ReplaceAll(name, "-", "_")
	admin, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, admin.Close(context.WithoutCancel(ctx))) }()
	drop := fmt.Sprintf("SET client_min_messages = error; DROP SCHEMA IF EXISTS %s CASCADE", schema)
	if _, err := admin.Exec(ctx, drop+"; CREATE SCHEMA "+schema); err != nil {
		return err
	}
	defer func() {
		_, dropped := admin.Exec(context.WithoutCancel(ctx), drop)
		err = errors.Join(err, dropped)
	}()
	db, err := postgres.Open(with(dsn, "search_path", schema), postgres.Options{})
	if err != nil {
		return err
	}
	return errors.Join(example(ctx, db, out), db.Close())
}

// with adds a setting to a DSN in URL or keyword/value form.
func with(dsn, name, value string) string {
	switch {
	case !strings.Contains(dsn, "://"):
		return dsn + " " + name + "=" + value
	case strings.Contains(dsn, "?"):
		return dsn + "&" + name + "=" + value
	default:
		return dsn + "?" + name + "=" + value
	}
}

// Empty blocks until the queue has no rows or ctx is done.
func Empty(ctx context.Context, queue interface {
	Len(context.Context) (int, error)
},
) error {
	for {
		if n, err := queue.Len(context.WithoutCancel(ctx)); n == 0 || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(50 * time.Millisecond):
		}
	}
}
