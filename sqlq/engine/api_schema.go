package engine

import (
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Table is a [sqlq.Table] with the schema that it was found in.
type Table = schema.Table

// Role is the purpose of a column.
type Role = schema.Role

// The roles.
const (
	RoleID          = schema.RoleID
	RolePayload     = schema.RolePayload
	RoleGroup       = schema.RoleGroup
	RoleAttempt     = schema.RoleAttempt
	RoleRetryAfter  = schema.RoleRetryAfter
	RoleLockedUntil = schema.RoleLockedUntil
	RoleProcessedAt = schema.RoleProcessedAt
	RolePriority    = schema.RolePriority
	RoleHeaders     = schema.RoleHeaders
	RoleKey         = schema.RoleKey
	RoleCause       = schema.RoleCause
	RoleCreatedAt   = schema.RoleCreatedAt
	RoleUnique      = schema.RoleUnique
	RoleExpiresAt   = schema.RoleExpiresAt
	RoleSnoozes     = schema.RoleSnoozes
	RoleFinalState  = schema.RoleFinalState
	RoleHistory     = schema.RoleHistory
	RoleResult      = schema.RoleResult
	RoleProgress    = schema.RoleProgress
	RoleSteps       = schema.RoleSteps
	RoleBatch       = schema.RoleBatch
)

// Roles returns every role, in the order of the constants. Later releases may add roles, so use it
// instead of counting up to the last constant.
func Roles() []Role { return schema.Roles() }

// Answer classifies a database error by its code. A trigger can raise any code, so a consumer
// trusts the class only until other rows show otherwise.
type Answer = schema.Answer

// The classes of errors.
const (
	// Away means that the database is unavailable or the error is transient: a lost connection, a
	// failover, overload, a lock timeout, a deadlock or a serialization failure.
	Away = schema.Away
	// Refused means that the database rejected this row. Unknown codes have this class.
	Refused = schema.Refused
	// SetUp means a configuration error that affects every row, such as a missing privilege, table
	// or column, a failed login or a connection limit.
	SetUp = schema.SetUp
)

// RowErrors is an optional interface of a [Dialect]. Without it, every error that the dialect
// classifies as [Refused] makes a publish fail permanently.
type RowErrors = schema.RowErrors

// Fragility describes what a failed INSERT does to its transaction.
type Fragility = schema.Fragility

// The levels, from the one that never needs a savepoint to the one that always does.
const (
	Sturdy  = schema.Sturdy  // only the statement is undone
	Brittle = schema.Brittle // the transaction aborts, but only duplicate or oversized index values fail
	Fragile = schema.Fragile // the transaction aborts or keeps partial effects, and any row may fail
)

// Dialect provides the SQL and the capabilities of one database. SQL that it returns may use named
// parameters, as [sqlq.Statements] do.
type Dialect = schema.Dialect

// MaxAttempt is the highest value of an Attempt column. Further attempts are not counted.
const MaxAttempt = schema.MaxAttempt

// Claim holds the statements that lease up to :limit rows for :lease microseconds. They run in one
// transaction.
type Claim = schema.Claim

// Change describes a settlement or a lease renewal of many rows. The values for each row are passed
// as parallel lists. SQL refers to them as the row s, with columns named by [PerRow].
type Change = schema.Change

// PerRow returns the SQL name of a per-row value in a [Change]: id, attempt, token, delay, cause or
// next_token.
func PerRow(name string) string {
	return schema.PerRow(name)
}

// Server is the dialect of a database with concurrent writers, row locks and advisory locks.
type Server = schema.Server

// Plain provides defaults for the methods of [Dialect] and [Server] that few databases need. A
// dialect embeds it and overrides the methods that differ.
type Plain = schema.Plain

// Column describes a column as the database reports it.
type Column = schema.Column

// Kind is how the values of a column are handled.
type Kind = schema.Kind

// The kinds.
const (
	KindOther   = schema.KindOther // by their text
	KindInteger = schema.KindInteger
	KindText    = schema.KindText
	KindBytes   = schema.KindBytes
	KindJSON    = schema.KindJSON
	KindTime    = schema.KindTime
	KindUUID    = schema.KindUUID
)

// Use describes how a consumer uses a table.
type Use = schema.Use

// Layout is a [Table] with the columns that the database reported. Dialects build their SQL from
// it.
type Layout = schema.Layout

// QuotedName returns the quoted name of a table, qualified unless schema is empty.
func QuotedName(d Dialect, schemaName, name string) string {
	return schema.QuotedName(d, schemaName, name)
}

// CompileFor is like [Compile], but returns usable arguments: the layout's group and the current
// time.
func CompileFor(d Dialect, l *Layout, text string) (string, []any, error) {
	return schema.CompileFor(d, l, text)
}

// Index describes an index that a table's queries need.
type Index = schema.Index

// IndexNames names the existing indexes that serve as those of [Table.Indexes]. A name is empty if
// the index is missing or not needed.
type IndexNames = schema.IndexNames

// Condition is an IS NULL or IS NOT NULL test of a column.
type Condition = schema.Condition

// Definition is the SQL declaration of a role's column.
type Definition = schema.Definition

// DefinitionOf returns the declaration of a role's column.
func DefinitionOf(definitions []Definition, r Role) string {
	return schema.DefinitionOf(definitions, r)
}

// Rewrites is the SQL comment that precedes a statement which rewrites the whole table.
const Rewrites = schema.Rewrites

// Compile replaces the named parameters in text with the dialect's placeholders. It returns zero
// values as arguments, for use with EXPLAIN.
func Compile(d Dialect, text string) (string, []any, error) {
	return schema.Compile(d, text)
}

// Args maps the names of a statement's parameters to their values.
type Args = schema.Args

// Bind replaces named parameters such as :id with the dialect's placeholders, and returns the
// arguments in order. It ignores names in quotes, in comments and after a double colon.
func Bind(d Dialect, text string, args Args) (string, []any, error) {
	return schema.Bind(d, text, args)
}

// NewRowID stands for the new row's id in the second statement of [Dialect.Follow].
const NewRowID = schema.NewRowID

// Insertion builds an INSERT of one row.
type Insertion = schema.Insertion

// The results of the last statement of [Dialect.Once]. If it returns no row, it has seen neither
// its own row nor another with the key, and must run again.
const (
	OnceThere   = schema.OnceThere   // a message with the key exists
	OnceDone    = schema.OnceDone    // the row was inserted
	OnceTaken   = schema.OnceTaken   // another unique value of the row conflicts
	OnceKeptOut = schema.OnceKeptOut // the database silently discarded the row
	OnceExpired = schema.OnceExpired // an expired row had the key; the same as no row
)

// KeyGuards are the statements that run around those of [Dialect.Once]. They name the same
// parameters. All are empty for a database with one writer.
type KeyGuards = schema.KeyGuards

// State describes the column values that a claim or a settlement leaves in any row.
type State = schema.State

// Cut is a server setting that ends a handler's open transaction after some time.
type Cut = schema.Cut

// Cuts returns a warning for each setting that can end a handler's transaction before its timeout.
// A zero timeout means none.
func Cuts(all []Cut, source string, timeout time.Duration) (weak []error) {
	return schema.Cuts(all, source, timeout)
}

// Check is a CHECK constraint of a table.
type Check = schema.Check

// MisfitJSON returns why a JSON column rejects text, or "". digits is the most digits that a number
// may have before its decimal point.
func MisfitJSON(text string, digits int) string {
	return schema.MisfitJSON(text, digits)
}

// NewID returns a new text id of 32 hexadecimal digits. Ids from one process sort in creation
// order; ids from several processes sort by their clocks.
func NewID() string {
	return schema.NewID()
}

// EncodeHeaders returns the JSON object for a Headers column, or nil if there is nothing to store.
// The object includes the message's ID, CorrelationID, Type, ContentType, ContentEncoding and
// ReplyTo. EncodeHeaders rejects values that JSON cannot represent and headers that exceed the
// limits of [settle.Message].
func EncodeHeaders(m *settle.Message) (any, error) {
	return schema.EncodeHeaders(m)
}

// DecodeHeaders parses a Headers column. Integers become int64, and other numbers float64.
func DecodeHeaders(text []byte) (settle.Headers, error) {
	return schema.DecodeHeaders(text)
}

// RecordClaim returns the assignments that start an attempt in the job record and count a crash, each
// followed by a comma. It is empty without the record and MaxCrashes. A claim's UPDATE must have it
// before its other assignments. prefix qualifies the columns that it reads.
func RecordClaim(l *Layout, prefix string) string { return schema.RecordClaim(l, prefix) }

// ClaimedAttempt returns the value that a lease's claim gives the Attempt column. A dialect must use
// it and [RecordClaim] to support MaxCrashes. prefix qualifies the columns, and is "t." or empty.
func ClaimedAttempt(l *Layout, prefix string) string { return schema.ClaimedAttempt(l, prefix) }
