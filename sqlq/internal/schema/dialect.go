package schema

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/keylookup"
)

// Dialect provides the SQL and the capabilities of one database. SQL that it returns may use named
// parameters, as [sqlq.Statements] do.
type Dialect interface {
	// Name is the prefix of errors and source names, such as "sqlite".
	Name() string
	// Quote quotes an identifier.
	Quote(name string) string
	// Placeholder returns the n-th parameter of a statement, counting from 1. If all placeholders
	// are the same, an argument is passed once per use.
	Placeholder(n int) string

	// Now returns an expression for the database's current time, in the type of c.
	Now(c Column) string
	// Later returns an expression for Now plus micros microseconds, rounded up to the precision of
	// c.
	Later(c Column, micros string) string
	// Epoch returns the start of 1970 in the type of c. It returns "" if the column cannot hold the
	// times from the year 1770 to 2500.
	Epoch(c Column) string
	// AddHours returns an expression for a time plus a number of hours, which may be negative.
	AddHours(time string, hours int) string
	// Out returns the expression that a claim selects for column c, referenced as ref. An ID is
	// int64, text or bytes. RetryAfter is microseconds in claim order, with NULL first. Payload and
	// Headers are bytes, and Key is text.
	Out(r Role, c Column, ref string) string
	// In converts a parameter for comparison with, or assignment to, column c.
	In(r Role, c Column, param string) string
	// Header returns the text of the named header in the column that ref names, or NULL.
	Header(c Column, ref, name string) string
	// NextAttempt returns the value of the Attempt column ref after a claim: one more, at least 2
	// and at most the column's maximum.
	NextAttempt(c Column, ref string) string
	// Join concatenates expressions as text, treating NULL as empty.
	Join(parts []string) string
	// Literal returns a string literal.
	Literal(text string) string
	// Advance adds a duration to a value read from the LockedUntil column c, rounding up to its
	// precision.
	Advance(c Column, token any, by time.Duration) any

	// Claim returns the statements that lease rows.
	Claim(l *Layout) Claim
	// Due returns a query for two numbers: the microseconds until the next row can be claimed (zero
	// or less if one can be now), and until the next row that cannot be claimed yet. Each is NULL
	// if there is no such row. The query reads a bounded number of rows.
	Due(l *Layout) string
	// Stirring returns a query for the zero-based positions of the groups in the JSON list :groups
	// that have a row due within :delay microseconds. False positives are allowed. Its cost must
	// not grow with the number of delayed rows. It is empty if unsupported.
	Stirring(l *Layout) string
	// Peek returns queries for the ids of up to :limit claimable rows, in claim order. With hold,
	// they lock the rows and skip locked ones. The second query runs if the first finds nothing.
	Peek(l *Layout, hold bool) []string
	// Among returns the condition that the column id is in the list :among. It must use the primary
	// key.
	Among(l *Layout, id string) string
	// List encodes values of one type, which may include nil, as one parameter.
	List(values []any) any
	// Candidates returns a query for the ID and lock name of up to :limit due rows, in claim order,
	// excluding the locks in the JSON list :held. lock is the name's expression over a row t. It is
	// for locks held in the process; a database that holds locks implements [Server].
	Candidates(l *Layout, lock string) string
	// ClaimOne returns a statement that counts an attempt on row :id, if it is still due, and
	// returns its [Layout.Fields].
	ClaimOne(l *Layout) string
	// ScanWindow returns a query for the columns of up to :limit rows t of the window, in claim
	// order. It must use the claim index and lock no rows.
	ScanWindow(l *Layout, w Window, columns string) string
	// ClaimListed returns the equivalent of [Claim].Rows for the claimable rows in :among. It must
	// find them by the primary key.
	ClaimListed(l *Layout) string

	// Once returns statements that insert a row unless its unique key is taken; see
	// [Layout.KeyColumns]. They run in one transaction, and the last returns [OnceDone] or another
	// result. With a hold, the row has no key and is inserted only if the hold is inserted or
	// replaces an expired one. The statements fail rather than leave a hold without its row.
	Once(l *Layout, row, hold *Insertion) []string
	// KeepsApart reports whether a unique index on the key columns, in any order, covers all rows
	// that have a key.
	KeepsApart(ctx context.Context, db driver.Execer, l *Layout) (bool, error)
	// Keyless returns the reason why unique keys cannot be used despite the index, or "".
	Keyless(ctx context.Context, db driver.Execer, l *Layout) (reason string, err error)
	// Expire returns a statement that deletes up to :limit expired rows of :hold_group.
	Expire(l *Layout) string
	// OnceWaiting returns the statements that insert row, which has the key :unique in the group
	// :group. They lock an existing row with that key. If it does not meet the condition waits, they
	// set its key to :superseded and insert row. Otherwise they apply the assignments in replace to
	// it, if there are any. The argument of waits is the prefix for column names, such as "t.". The
	// assignments refer to the row as t.
	//
	// Each statement returns no rows, or a row of two columns: [OnceDone] or another result, and the
	// row id. The first result that is not NULL counts.
	OnceWaiting(l *Layout, row *Insertion, waits func(prefix string) string, replace string) []string
	// SetRules reads which set statements a table supports.
	SetRules(ctx context.Context, ex driver.Execer, l *Layout) (SetRules, error)
	// CompileSet returns the statement that makes the insertion for each row of a set, in order.
	CompileSet(l *Layout, row *Insertion, form SetForm) *Set

	// Each statement of the next two methods returns no rows, or rows of two columns: [OnceDone] or
	// another result, and the row id. Either may be NULL.

	// RowReturning is Insertion.Row in that form.
	RowReturning(l *Layout, row *Insertion) []string
	// OnceReturning is Once in that form. The id of a duplicate is that of the existing message.
	OnceReturning(l *Layout, row, hold *Insertion) []string
	// ReturnsID reports whether the statements can return a value that the database generates for c.
	ReturnsID(c Column) bool

	// The following methods narrow a search for jobs. Their conditions may be true for too many rows,
	// because Go checks each candidate. They must not miss a row, or fail for any content of the column.

	// MayEqual returns a condition that is true if the column ref is read as value, which is bound to
	// param. An index on the column can serve it. It is empty if there is no safe condition. The value
	// fits the column; see [Layout.Misfit].
	MayEqual(c Column, ref, param, value string) string
	// MayHaveHeader returns a condition that is true if the Headers column ref has the named header with
	// the value of param. That value meets [keylookup.NeedsNoEscape].
	MayHaveHeader(c Column, ref, name, param string) string
	// PayloadContains returns the condition that the body in the Payload column ref contains the value of
	// param, which is printable ASCII. With withoutDots, it ignores the dots in the body. NULL means that the
	// content is unknown.
	PayloadContains(c Column, ref, param string, withoutDots bool) string
	// HasPrefix returns the condition that the column ref begins with prefix, which has only letters and
	// dots. A partial index can have that condition.
	HasPrefix(ref, prefix string) string
	// WalkedCompleted returns the table, aliased as t, for a query that reads a range of the index of
	// completed rows.
	WalkedCompleted(l *Layout) string
	// KeyLookups reads which indexes find rows by their Key and Unique columns.
	KeyLookups(ctx context.Context, ex driver.Execer, l *Layout) (keylookup.Indexes, error)
	// CreateKeyLookup returns the statement that adds an index on the Key column to a live table.
	CreateKeyLookup(l *Layout) string
	// SkipsInGroupBy reports whether a GROUP BY lists the groups of a table with one index probe
	// for each. Otherwise a recursive query does.
	SkipsInGroupBy() bool

	// Found returns the columns of a table, or none if it does not exist.
	Found(ctx context.Context, db driver.Execer, schema, table string) ([]Column, error)
	// TablesQuery returns a query for the table names of the schema in its only parameter. If that is
	// empty, the query reads the connection's default schemas.
	TablesQuery() string
	// HasIndexOn reports whether one index involves all the columns, in its key or in its condition.
	HasIndexOn(ctx context.Context, ex driver.Execer, l *Layout, columns ...string) (bool, error)
	// HasPurgeIndex reports whether the table has the index that CreateTable adds for a ProcessedAt
	// column, with its name and its condition.
	HasPurgeIndex(ctx context.Context, ex driver.Execer, l *Layout, column string) (bool, error)
	// RestrictsUpdate reports whether the database may reject an update of the column: the user lacks
	// the privilege, or a CHECK constraint or a trigger that raises errors refers to the column.
	RestrictsUpdate(ctx context.Context, ex driver.Execer, l *Layout, column string) (bool, error)
	// Unusable returns why a column cannot have a role, and the fix. Both are empty if it can.
	Unusable(r Role, c Column) (reason, fix string)
	// Body converts a message body to a parameter for the Payload column.
	Body(c Column, body []byte) any
	// TakesID reports whether the ID column can store any Message.ID.
	TakesID(c Column) bool
	// Create returns the statements that create the table and its indexes if they are missing.
	Create(t *Table) []string
	// AddColumn returns the statements that add the column of a role to a live table. They must
	// block others only briefly, whatever the table's size.
	AddColumn(t *Table, r Role) []string
	// AddIndex returns the statement that adds an index to a live table, and whether it must run
	// outside a transaction. It is empty if the table cannot have the index.
	AddIndex(l *Layout, i *Index) (text string, alone bool)
	// DropIndex returns the statement that drops an index.
	DropIndex(t *Table, i *Index) string
	// Indexed reports whether the table has the index, possibly as a prefix of another, and
	// otherwise whether its name is taken.
	Indexed(ctx context.Context, db driver.DB, l *Layout, i *Index) (there, taken bool, err error)
	// Check runs the start-up checks specific to this database. It returns warnings, and a
	// ConfigError if the queue cannot work. Each names its fix.
	Check(ctx context.Context, db driver.DB, l *Layout, source string) (weak []error, err error)
	// Prepare validates a custom statement without running it.
	Prepare(ctx context.Context, db driver.Execer, sql string, args []any) error
	// Refuses returns why the database does not support a form, and an alternative. Both are empty
	// if it does.
	Refuses(f sqlq.Form) (reason, fix string)

	// The following methods serve migrations, which can be repeated and verify a table before they change it.

	// EnsureColumn is like AddColumn, but does nothing if the column exists. Its statements run on one
	// connection.
	EnsureColumn(t *Table, r Role) []string
	// EnsureIndex is like AddIndex. It does nothing if the index's name is taken.
	EnsureIndex(l *Layout, i *Index) (statements []string, alone bool)
	// RemoveIndex is like DropIndex. It does nothing if the index is missing.
	RemoveIndex(t *Table, i *Index) []string
	// IndexName returns the name of an index as Create quotes it.
	IndexName(t *Table, i *Index) string
	// Guard returns a statement that fails with the message if the table exists and lacks one of the
	// columns. It reads no rows of the table.
	Guard(t *Table, columns []string, message string) string
	// CreateGuarded returns a CREATE TABLE IF NOT EXISTS statement that also gives a new table its
	// [Table.CreationMark], followed by one statement that runs Guard.
	CreateGuarded(t *Table, create string, columns []string, message string) []string
	// DropGuarded returns statements that run Guard, and then drop the table if it has its mark. If
	// they cannot skip a table without the mark, they fail.
	DropGuarded(t *Table, columns []string, message string) []string
	// IndexState reports whether the table has an index with the name of i, and whether its build has
	// finished.
	IndexState(ctx context.Context, ex driver.Execer, t *Table, i *Index) (exists, valid bool, err error)
	// LockTimedOut reports whether a statement gave up waiting for another transaction.
	LockTimedOut(err error) bool

	// [Plain] provides defaults for most of the following methods.

	// OneName returns the canonical name of a table.
	OneName(schema, table string) (string, string)
	// WithIDs returns the clause that lets an INSERT override generated ids, or "".
	WithIDs() string
	// Home returns the schema in which an unqualified table was found, if that depends on a session
	// setting. Otherwise it returns "".
	Home(ctx context.Context, db driver.Execer, table string) (string, error)
	// Index returns the indexes that claims use, for a database that needs index hints. The result
	// becomes [Layout.Index].
	Index(ctx context.Context, db driver.Execer, l *Layout) (IndexNames, error)
	// Walked returns the table, aliased as t, for a query that must scan the claim index.
	Walked(l *Layout) string
	// Analyze is called periodically during claims. It refreshes statistics that understate the
	// table so much that plans scan all of it. If it lacks a privilege or time, its error wraps
	// [ErrStaleStatistics] and names the fix. run executes statements as claims do.
	Analyze(ctx context.Context, l *Layout, run driver.Run) error
	// HandlerSettings returns the steps that restore default settings in a handler's transaction,
	// on a connection that is tuned for claims.
	HandlerSettings() []driver.Step
	// First limits a query to its first n rows.
	First(query string, n int) string
	// Latest makes a single-row query read the latest committed version and lock it.
	Latest(query string) string
	// NoWait is like Latest, but the query fails if the row is locked.
	NoWait(query string) string
	// Taken reports whether err is that failure of a NoWait query.
	Taken(err error) bool
	// Width returns the size in bytes of a character in the column's character set, or 0 if the set
	// lacks it.
	Width(c Column, r rune) int
	// Misfit returns why the column would reject or alter a text, or "".
	Misfit(c Column, text string) string
	// Widen returns the statements that enlarge a column to the recommended type for its role, if
	// it is smaller.
	Widen(t *Table, r Role, c Column) []string
	// Narrows describes how values are lost or rejected when copied between two columns, or returns
	// "".
	Narrows(from, to Column) string
	// Unsafe returns why a table is not durable or not visible to other sessions, or "". refused is
	// true if it cannot be a queue at all.
	Unsafe(ctx context.Context, db driver.Execer, schema, table string) (reason, fix string, refused bool, err error)
	// Cuts returns the session timeouts that can end a handler's transaction.
	Cuts(ctx context.Context, db driver.Execer) ([]Cut, error)
	// Hides returns why rows of a table may be silently hidden from the user, or "".
	Hides(ctx context.Context, db driver.Execer, schema, table string) (reason, fix string, err error)
	// DeadID returns the expression for a row's id in the dead-letter table: id, of the row t, or a
	// new one if that is taken.
	DeadID(c Column, table, id string) string
	// InsertNew makes a single-row INSERT affect no row if key, the quoted columns of a unique
	// index, is taken. It waits for a transaction that has just written that key.
	InsertNew(insert string, key ...string) string
	// Savepoint returns the statements that set, roll back to and release a savepoint. let is empty
	// if setting the same name again replaces the savepoint.
	Savepoint(name string) (set, back, let string)
	// Fragility returns the effect of a failed INSERT into the table on its transaction.
	Fragility(ctx context.Context, db driver.Execer, l *Layout) (Fragility, error)
	// Missing returns a query to run after an INSERT succeeds without affecting a row. It returns a
	// row if the message is lost, and none if a trigger or rule may have stored it. It is empty if
	// a successful INSERT always stores its row.
	Missing(l *Layout) string
	// Follow returns statements that run two inserts on one connection. first inserts one row.
	// second is an INSERT .. SELECT without FROM, in which [NewRowID] stands for the column id of
	// that row.
	Follow(first, id, second string) []string

	// Argument converts a driver.Value passed to an event into a value that the driver accepts
	// anywhere in a statement.
	Argument(v any) any

	// Again reports whether the transaction should be retried immediately, as after a deadlock or
	// at a connection limit.
	Again(err error) bool
	// Stale reports whether err means that a consumer's statements name something that no longer
	// exists and must be rebuilt.
	Stale(err error) bool
	// OfTable reports whether a commit error is about this table: its constraint or trigger, or a
	// foreign key to it.
	OfTable(ctx context.Context, db driver.Execer, l *Layout, err error) (bool, error)

	// Explain adds the source and a fix to a database error. It returns a ConfigError if a retry
	// cannot help.
	Explain(source string, err error) error
	// Answer classifies an error. The reason names the constraint, column, trigger, limit or
	// privilege, with the database's code. It contains no row data, so it is equal for rows that
	// fail alike. It is empty if err cannot be about a row, as with a lost connection.
	Answer(err error) (a Answer, reason string)
	// AboutRow reports whether err is known to be caused by the values of a row, such as a
	// constraint violation. It returns false for unknown error codes.
	AboutRow(err error) bool
	// MayBeOutage reports whether an outage can have caused err, which is not nil. It may return true
	// for any response of the server that Answer classifies.
	MayBeOutage(err error) bool
}

// MaxAttempt is the highest value of an Attempt column. Further attempts are not counted.
const MaxAttempt = 1<<31 - 1

// Claim holds the statements that lease up to :limit rows for :lease microseconds. They run in one
// transaction.
type Claim struct {
	// Guard, if set, runs first and blocks concurrent claims, as FIFO requires.
	Guard string
	// Rows leases rows and returns their updated [Layout.Fields].
	Rows string
	// Single and WriteSingle, if set, replace Rows when :limit is 1 on a database with one writer.
	// Single returns the row with its new values, and WriteSingle writes :token and :attempt to row
	// :id.
	Single, WriteSingle string
	// Second, if set, runs when Rows found nothing in a FIFO table.
	Second string
	// Write is for a database without UPDATE .. RETURNING. Rows then only locks rows and returns
	// their new values, with one token for all. Write stores :token and increments the attempt of
	// the rows in :ids.
	Write string
	// Unguard, if set, releases the guard after the commit, on the same connection. Guard must then
	// return true or 1 on success.
	Unguard string
}

// Change describes a settlement or a lease renewal of many rows. The values for each row are passed
// as parallel lists. SQL refers to them as the row s, with columns named by [PerRow].
type Change struct {
	// Set holds the "column = expression" assignments. If it is empty, the row is deleted.
	Set []string
	// Dead moves the row to the dead-letter table.
	Dead bool
	// Lists names the lists needed in addition to those of [Layout.Fence]: delay, cause or
	// next_token. A list's parameter is its name plus "s".
	Lists []string
}

// PerRow returns the SQL name of a per-row value in a [Change]: id, attempt, token, delay, cause or
// next_token.
func PerRow(name string) string { return "s.settle_" + name }

// WithoutDots returns an expression for text without its dots, or text itself unless remove is true.
func WithoutDots(text string, remove bool) string {
	if remove {
		return "replace(" + text + ", '.', '')"
	}
	return text
}
