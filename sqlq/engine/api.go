package engine

import (
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file names the internal types that appear in the API of the packages below sqlq.

// Database is a database of any kind. The DB of postgres, mysql and sqlite returns its own.
type Database = database.Database

// Room is the connection budget of a pool: its size and the connections reserved for deliveries. It
// is safe for concurrent use.
type Room = database.Room

// HandlerTx is a transaction for a handler. T is the driver's transaction type.
type HandlerTx[T any] = consume.HandlerTx[T]

// Execer runs SQL on a pool, on one connection or in a transaction.
type Execer = driver.Execer

// Step is one statement of a batch.
type Step = driver.Step

// Rows is the result of a query. [*database/sql.Rows] implements it.
type Rows = driver.Rows

// DB is the connection pool of a [Database]. Its Batch runs in a new transaction.
type DB = driver.DB

// Conn is one connection of a [DB]. Only Cancel and Kill may be called concurrently with other methods.
type Conn = driver.Conn

// Tx is a transaction on a [Conn].
type Tx = driver.Tx

// Args maps the names of a statement's parameters to their values.
type Args = schema.Args

// Bind replaces named parameters such as :id with the placeholders of d, which is a [Database].Dialect,
// and returns the arguments in order. It ignores names in quotes, in comments and after a double colon.
func Bind(d schema.Dialect, text string, args Args) (string, []any, error) {
	return schema.Bind(d, text, args)
}
