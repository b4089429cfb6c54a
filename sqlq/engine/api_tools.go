package engine

import (
	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file has the names that the command, jobtest and the test kit need. They are outside sqlq, so
// they cannot import sqlq/internal.

// Column describes a column as the database reports it.
type Column = schema.Column

// The kinds of [Column] that can hold a time.
const (
	KindInteger = schema.KindInteger
	KindTime    = schema.KindTime
)

// Role is the purpose of a column.
type Role = schema.Role

// Some of the roles.
const (
	RoleKey         = schema.RoleKey
	RoleRetryAfter  = schema.RoleRetryAfter
	RoleLockedUntil = schema.RoleLockedUntil
	RoleProcessedAt = schema.RoleProcessedAt
)

// QuotedName returns the quoted name of a table, qualified unless schemaName is empty.
func QuotedName(d schema.Dialect, schemaName, name string) string {
	return schema.QuotedName(d, schemaName, name)
}

// EncodeHeaders returns the JSON object for a Headers column, or nil if there is nothing to store.
func EncodeHeaders(m *settle.Message) (any, error) { return schema.EncodeHeaders(m) }

// DecodeHeaders parses a Headers column. Integers become int64, and other numbers float64.
func DecodeHeaders(text []byte) (settle.Headers, error) { return schema.DecodeHeaders(text) }

// SQL is a [DB] on a database/sql pool.
type SQL = driver.SQL

// Unsure marks an error of a [DB] as leaving it unknown whether a transaction committed.
func Unsure(err error) error { return driver.Unsure(err) }

// Shared is the state shared by all users of one database in a process.
type Shared = database.Shared

// NewGate returns the [Shared].Gate of a database that allows one writer at a time.
func NewGate() *driver.Gate { return driver.NewGate() }

// The errors of a settlement that has met a lock: on the leased row or a related one, or for longer
// than its statement may wait.
var (
	ErrForeign = database.ErrForeign
	ErrWaited  = database.ErrWaited
)
