package isolation

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle/internal/testkit/services"
)

func createPostgres(ctx context.Context, s services.Service, address, name string) (string, removeFunc, error) {
	own, err := withPath(address, name)
	if err != nil {
		return "", nil, err
	}
	// A session in the default template would make the statement fail. template0 admits none.
	if err := execPostgres(ctx, address, "CREATE DATABASE "+name+" TEMPLATE template0"); err != nil {
		return "", nil, fmt.Errorf("cannot create a database; the account needs CREATEDB: %w", err)
	}
	remove := func(ctx context.Context) error {
		// A pooler keeps its connections, and so may a child process that was not stopped.
		return execPostgres(ctx, address, "DROP DATABASE "+name+" WITH (FORCE)")
	}
	if err := execPostgres(ctx, own, "SELECT 1"); err != nil {
		err = fmt.Errorf(`cannot connect to a new database; allow it in pg_hba.conf, or add "*" to PgBouncer's [databases]: %w`, err)
		return "", nil, errors.Join(err, remove(ctx))
	}
	return services.Variable(s) + "=" + own, remove, nil
}

func execPostgres(ctx context.Context, address, statement string) error {
	conn, err := pgx.Connect(ctx, address)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, statement)
	return err
}

func createMySQL(ctx context.Context, s services.Service, address, name string) (string, removeFunc, error) {
	config, err := mysql.ParseDSN(address)
	if err != nil {
		return "", nil, err
	}
	if err := execMySQL(ctx, address, "CREATE DATABASE "+name); err != nil {
		return "", nil, fmt.Errorf("cannot create a database; the account needs the CREATE privilege: %w", err)
	}
	remove := func(ctx context.Context) error { return execMySQL(ctx, address, "DROP DATABASE "+name) }
	config.DBName = name
	return services.Variable(s) + "=" + config.FormatDSN(), remove, nil
}

func execMySQL(ctx context.Context, address, statement string) error {
	db, err := sql.Open("mysql", address)
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = db.ExecContext(ctx, statement)
	return err
}
