package main

import (
	"context"
	"database/sql"
	"errors"
	"os"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle/sqlq/mysql"
)

// mysqlServer is MySQL or MariaDB.
type mysqlServer struct{ name, variable string }

var (
	configuredMySQL   = mysqlServer{"mysql", "SETTLE_MYSQL_DSN"}
	configuredMariaDB = mysqlServer{"mariadb", "SETTLE_MARIADB_DSN"}
)

const mysqlConns = 16

// open returns a pool for hand-written loops. It uses READ COMMITTED and interpolates arguments,
// which saves one round trip per statement.
func (s mysqlServer) open() (*sql.DB, error) {
	dsn := os.Getenv(s.variable)
	if dsn == "" {
		return nil, noServiceError{s.variable + " names no server"}
	}
	config, err := mysqldriver.ParseDSN(dsn)
	if err != nil {
		return nil, err
	}
	config.InterpolateParams = true
	config.MultiStatements = true
	if config.Params == nil {
		config.Params = make(map[string]string)
	}
	isolation := "transaction_isolation"
	if s.name == "mariadb" {
		isolation = "tx_isolation"
	}
	config.Params[isolation] = "'READ-COMMITTED'"
	config.Params["time_zone"] = "'+00:00'"
	connector, err := mysqldriver.NewConnector(config)
	if err != nil {
		return nil, err
	}
	db := sql.OpenDB(connector)
	db.SetMaxOpenConns(mysqlConns)
	db.SetMaxIdleConns(mysqlConns)
	return db, nil
}

// about describes the server and the settings that determine the cost of a commit.
func (s mysqlServer) about(ctx context.Context) (string, error) {
	db, err := s.open()
	if err != nil {
		return "", err
	}
	defer db.Close()
	var about string
	err = db.QueryRowContext(ctx, `SELECT CONCAT(VERSION(), ', innodb_flush_log_at_trx_commit ', @@innodb_flush_log_at_trx_commit, ', sync_binlog ', @@sync_binlog,
		', log_bin ', @@log_bin, ', innodb_buffer_pool_size ', @@innodb_buffer_pool_size DIV 1048576, ' MB')`).Scan(&about)
	return map[string]string{"mysql": "MySQL ", "mariadb": "MariaDB "}[s.name] + about, err
}

// without drops a table, and opens both a pool for hand-written loops and a settle database.
func (s mysqlServer) without(ctx context.Context, table string, o mysql.Options) (*sql.DB, *mysql.DB, error) {
	plain, err := s.open()
	if err != nil {
		return nil, nil, err
	}
	if _, err := plain.ExecContext(ctx, "DROP TABLE IF EXISTS "+table); err != nil {
		return nil, nil, errors.Join(err, plain.Close())
	}
	db, err := mysql.Open(os.Getenv(s.variable), o)
	return plain, db, err
}

// handRow holds the columns that a hand-written loop reads.
type handRow struct {
	id, attempt int64
	headers     sql.NullString
	body        []byte
}
