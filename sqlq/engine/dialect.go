package engine

import (
	"context"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// Dialect is the SQL of one database: what its statements look like and what
// it can do. Text that a dialect returns may name parameters as [sqlq.Statements] do.
type Dialect interface {
	// Name begins errors and source names, such as "sqlite".
	Name() string
	// Quote makes an identifier of any name.
	Quote(name string) string
	// Placeholder is the n-th parameter of a statement, from 1. If all of them
	// look alike, an argument is passed once for each place that names it.
	Placeholder(n int) string

	// Now is the time by the database's clock, as the column holds times.
	Now(c Column) string
	// Later is the time that comes so many microseconds after Now, as the column
	// can hold it: never sooner than that.
	Later(c Column, micros string) string
	// Out is what a claim returns of the column c, which ref names, in the role:
	// an ID as int64, text or bytes; RetryAfter as a whole number of microseconds that
	// sorts as claims do, NULL as the least; Payload and Headers as bytes; Key as text.
	Out(r Role, c Column, ref string) string
	// In makes of a parameter what is compared with the column c, or written to it, in the role.
	In(r Role, c Column, param string) string
	// NextAttempt makes of an Attempt column, which ref names, the number that it holds after
	// a claim: one more, at least 2, and never beyond what the column can hold.
	NextAttempt(c Column, ref string) string
	// Join makes text of several expressions side by side; NULL counts as empty.
	Join(parts []string) string
	// Literal makes a text constant.
	Literal(text string) string
	// Advance adds to a time that the database returned of the LockedUntil column c, and
	// rounds up to what the column holds once that is written.
	Advance(c Column, token any, by time.Duration) any

	// Claim is how rows are taken on lease.
	Claim(l *Layout) Claim
	// Due returns two numbers: in how many microseconds the next row can be claimed, as
	// far as its columns tell, zero or less if one can be now; and in how many the next of
	// those that cannot be now. NULL if there is none. It looks at a bounded number of rows.
	Due(l *Layout) string
	// Stirring returns the numbers, from 0, of those groups in the JSON list :groups that have a row which is due within :delay
	// microseconds. It may name others too. What a group costs does not grow with its delayed rows. Empty: groups cannot be compared so.
	Stirring(l *Layout) string
	// Peek returns the ids of up to :limit rows that a claim would look at now, in the order of claims; and if hold, locks
	// them if rows are locked, without those that others have locked. The second statement comes if the first
	// finds none.
	Peek(l *Layout, hold bool) []string
	// Among is the condition that id, which names that column of a row, is one of the list :among. The primary key serves it.
	Among(l *Layout, id string) string
	// List is a list of values of one type, some of them nil, as a parameter takes it.
	List(values []any) any
	// Candidates returns ID and lock name of up to :limit rows that are due, in
	// the order of claims, without those whose lock is in the JSON list :held.
	// lock is the expression of the name over a row called t. It is for locks that the
	// process holds; a database that holds them is a [Server].
	Candidates(l *Layout, lock string) string
	// ClaimOne counts the attempt of the row :id if it is still due, and returns its
	// [Layout.Fields].
	ClaimOne(l *Layout) string
	// Once inserts a row whose key no other of its group has, see [Layout.KeyColumns]: the last of its statements, which run on one
	// connection in one transaction, returns [OnceDone] or what else became of it; it fails if the hold would stay without the row. With a hold the row comes without its key:
	// it is inserted if the hold is, or if another hold of the key is there whose RetryAfter has come and that gets the new one's.
	Once(l *Layout, row, hold *Insertion) []string
	// KeepsApart reports whether a unique index over the key columns, in any order, keeps all rows apart that have a key.
	KeepsApart(ctx context.Context, db Execer, l *Layout) (bool, error)
	// Keyless says why the database takes no message with a key, though the index is there; empty: it does.
	Keyless(ctx context.Context, db Execer, l *Layout) (reason string, err error)
	// Expire deletes up to :limit rows of :hold_group whose RetryAfter has come.
	Expire(l *Layout) string
	// Purge deletes up to :limit rows processed more than :before microseconds ago.
	Purge(l *Layout) string

	// Found returns the columns of a table, none if it does not exist.
	Found(ctx context.Context, db Execer, schema, table string) ([]Column, error)
	// Unusable says why a column cannot have the role, and what to do about it;
	// empty if it can.
	Unusable(r Role, c Column) (reason, fix string)
	// Body is a message's body as the Payload column takes it.
	Body(c Column, body []byte) any
	// TakesID reports whether the ID column takes a Message.ID, any text.
	TakesID(c Column) bool
	// Create returns the statements that make the table and its indexes if
	// they are missing.
	Create(t *Table) []string
	// AddColumn returns the statements that add the column of a role to a table that is in use. They keep nobody waiting for longer
	// than a moment, whatever the table has.
	AddColumn(t *Table, r Role) []string
	// AddIndex returns the statement that gives a table that is in use an index, and whether that cannot be in a transaction. Empty: the
	// table cannot have it.
	AddIndex(l *Layout, i *Index) (text string, alone bool)
	// DropIndex returns the statement that takes the index away again.
	DropIndex(t *Table, i *Index) string
	// Indexed reports whether the table has the index, alone or as the beginning of another; and else, whether its name is taken.
	Indexed(ctx context.Context, db DB, l *Layout, i *Index) (there, taken bool, err error)
	// Check looks at what only this database has. It returns a ConfigError for
	// what cannot be kept, and what is merely weaker than it should be, each with its remedy.
	Check(ctx context.Context, db DB, l *Layout, source string) (weak []error, err error)
	// Prepare checks the user's own statement without running it.
	Prepare(ctx context.Context, db Execer, sql string, args []any) error
	// Refuses says why the database cannot hold rows in the form, and what to
	// use instead; empty if it can.
	Refuses(f sqlq.Form) (reason, fix string)

	// What follows is different in a few databases alone. [Plain] has the answers of the others.

	// OneName returns the one name that all names of a table come to.
	OneName(schema, table string) (string, string)
	// WithIDs is what stands before the rows of an INSERT that brings ids which the table makes by itself; empty: nothing has to.
	WithIDs() string
	// Home returns the schema that a table without one was found in, if that goes by a setting of the session, which a handler may change; else
	// it is empty.
	Home(ctx context.Context, db Execer, table string) (string, error)
	// Index names the indexes that serve the claims of l, for a database that has to be told which to walk; else
	// it names none. It becomes [Layout.Index].
	Index(ctx context.Context, db Execer, l *Layout) (IndexNames, error)
	// Walked is the table as t, for a query that is to walk the index of claims.
	Walked(l *Layout) string
	// Analyze is called now and then while rows are claimed. It renews the database's statistics of the table, if they have it so much smaller than
	// it is that plans read all of it. If that takes a right or more time, the error wraps [ErrStaleStatistics] and says what to do.
	// run is what claims run by.
	Analyze(ctx context.Context, l *Layout, run Run) error
	// HandlerSettings are the steps that give a transaction, which is open, what a handler expects, if its connection is set for claims.
	HandlerSettings() []Step
	// First is a query of which only the first n rows are returned.
	First(query string, n int) string
	// Latest is a query of one row that sees what others have committed since the transaction began, and keeps them from the row.
	Latest(query string) string
	// NoWait is Latest for who does not wait: if somebody else has the row locked it fails, with an error that Taken knows.
	NoWait(query string) string
	Taken(err error) bool
	// Width returns how many bytes a character takes in the column's character set; 0 if that lacks it.
	Width(c Column, r rune) int
	// Misfit says why the column refuses a text, or changes it; empty if nothing shows that.
	Misfit(c Column, text string) string
	// Widen returns the statement that gives a column the type that is recommended for its role, if it has less room.
	Widen(t *Table, r Role, c Column) []string
	// Narrows says what is lost or refused of a value of the column from in the column to; empty: nothing.
	Narrows(from, to Column) string
	// Unsafe says why a table loses what is in it, or why others do not see it; empty: neither. Refused: it cannot be a queue at all.
	Unsafe(ctx context.Context, db Execer, schema, table string) (reason, fix string, refused bool, err error)
	// Cuts returns the settings of the session that end a handler's transaction.
	Cuts(ctx context.Context, db Execer) ([]Cut, error)
	// Hides says why a table may have rows that the user is not shown, though nothing tells of them; empty: it shows all.
	Hides(ctx context.Context, db Execer, schema, table string) (reason, fix string, err error)
	// DeadID returns what a dead letter gets as its id in the dead table: the
	// expression id of the row t, or another if that is taken there.
	DeadID(c Column, table, id string) string
	// InsertNew makes of an INSERT of one row one that touches no row if there is one with the same values in the key: quoted
	// columns that have a unique index together. It waits for a transaction that has just written such a row.
	InsertNew(insert string, key ...string) string
	// Savepoint are the statements that set a savepoint, go back to it, and let go of it, which may stay set then. Let is empty if the
	// next one of the name takes its place.
	Savepoint(name string) (set, back, let string)
	// Fragility says what an INSERT into the table of l that fails costs its transaction.
	Fragility(ctx context.Context, db Execer, l *Layout) (Fragility, error)
	// Missing is about an INSERT of a row that touches none and does not fail: it returns a row if that one is lost then, and none if a trigger or
	// rule may have put it into this table or another. Empty: each INSERT that does not fail has its row.
	Missing(l *Layout) string
	// Follow returns the statements that run first, an INSERT of one row, and then second, an
	// INSERT .. SELECT of one row without a FROM in which [NewRowID] stands for the value that the
	// column id of the first row got. They run on one connection.
	Follow(first, id, second string) []string

	// Argument makes of a value that a handler gives an event, a driver.Value, what the driver takes wherever it stands in a statement.
	Argument(v any) any

	// Again reports whether err says that the database has ended a transaction by itself which
	// succeeds when it is run again, as after a deadlock; or that there was no connection for it because of a limit, as one of the others may soon be free.
	Again(err error) bool
	// Stale reports whether err says that something which the statements of a session name is
	// not there any more: they have to be made anew.
	Stale(err error) bool
	// OfTable reports whether err, of a commit, is about rows of the table: a constraint or trigger of its own, or a foreign key to it.
	OfTable(ctx context.Context, db Execer, l *Layout, err error) (bool, error)

	// Explain makes of an error of the database, met at the start or in a call, one that
	// names the source and what to do; a ConfigError if no second try can help.
	Explain(source string, err error) error
	// Answer says whom an error is about, and by whose doing: the constraint, column,
	// trigger, limit or right, with the database's code. The reason is the same for all rows that fail
	// for the same reason, and has nothing of a row in it. It is empty if err cannot be about a
	// row, whatever becomes of others: no answer, or one of a server that starts or stops.
	Answer(err error) (a Answer, reason string)
}

// MaxAttempt is the highest number that an Attempt column gets: attempts beyond
// it are counted no more, and fit an int everywhere.
const MaxAttempt = 1<<31 - 1

// Claim is how rows are taken on lease: up to :limit of them, for :lease
// microseconds. Its statements run in one transaction.
type Claim struct {
	// Guard runs first: it keeps other claims away if rows of one line must
	// not be taken at once. Empty: nothing.
	Guard string
	// Rows takes rows and returns their [Layout.Fields] as they are then.
	Rows string
	// Single and WriteSingle take the place of Rows for a :limit of 1, on a database with one writer. Single returns the row with
	// what it will hold, and WriteSingle writes that to the row :id: :token and :attempt. Empty: Rows serves.
	Single, WriteSingle string
	// Second is Rows once more, for a FIFO table in which Rows took nothing. Empty:
	// there is no need.
	Second string
	// Write is for a database that cannot return what it updates: Rows then locks rows and
	// returns what they will hold, with the same token for all, and Write writes that to the rows
	// of the list :ids: :token, and an attempt more. Empty: Rows does both.
	Write string
	// Unguard gives back, after the commit and on the same connection, what Guard took. Guard then
	// returns whether it took it: true or 1. Empty: the commit does that.
	Unguard string
}

// Change is what a settlement, or a renewal, makes of many rows. What is known of
// each row comes in lists side by side; the text that makes the change calls a
// row of them s, with columns named by [PerRow].
type Change struct {
	Set  []string // "column = expression" of the update; none: the row goes
	Dead bool     // the row goes to the dead table
	// Lists are the names of the lists that the change needs beside those of
	// [Layout.Fence]: delay, cause, next_token. The parameter of a list has its name and an s.
	Lists []string
}

// PerRow is how the text of a [Change] names what is known of a row: id,
// attempt, token, delay, cause, next_token.
func PerRow(name string) string { return "s.settle_" + name }

// Server is the dialect of a database with room for several writers, which holds
// row locks and advisory locks itself. What it has to say about an unknown commit, a position in
// the order of claims or many rows at once it may leave empty.
type Server interface {
	Dialect

	// LockRows locks up to limit rows, a parameter or a number, that are due and that nobody has locked, and
	// returns their [Layout.Fields] in the order of claims; and behind those, if there is a Committed,
	// what that needs to know of the transaction, as text. It waits for nobody.
	LockRows(l *Layout, limit string) string
	// Relock locks the row :id again, whose attempt is :attempt, and returns its ID, and behind
	// that the same as LockRows; no row if somebody else has it or had it.
	Relock(l *Layout) string
	// Count adds one to the attempt of the row :id if it is still :attempt and
	// nobody has the row locked.
	Count(l *Layout) string

	// TryLocks tries up to :scan rows that are due, in the order of claims, for those
	// whose advisory lock is free: it takes up to :limit locks, one of each
	// name, and returns ID and lock of the rows. It leaves out the locks in the list :held.
	// lock is the expression of the name over a row called t.
	TryLocks(l *Layout, lock string) string
	// ClaimMany is ClaimOne for all rows in the list :ids.
	ClaimMany(l *Layout) string
	// HeldLocks returns the advisory locks that anybody has, as TryLocks returns them. Empty: there is no telling.
	HeldLocks() string
	// Unlock is an expression that gives back an advisory lock of this connection, which a parameter has. Its value is
	// whether the connection held it: true or 1.
	Unlock(param string) string

	// Many makes a change to many rows in one statement, or in several that its Execer takes
	// for one, and returns the numbers, from 0, of those that were still the delivery's.
	// Empty: rows are settled one by one.
	Many(l *Layout, c Change) string

	// Committed returns what became of the transaction :transaction: 1 if it is committed,
	// 0 if it is not and never will be, 2 if it is over and there is no telling how, NULL if
	// that is not known yet. Empty: there is no telling.
	Committed() string
	// ReusesNames reports whether the name of a transaction, see [Conn], may be another's soon after its end.
	ReusesNames() bool

	// Defers reports whether there are constraints that are looked at when a transaction commits; Immediate is the
	// statement that has the database look at them now, empty if there never are any.
	Defers(ctx context.Context, db Execer) (bool, error)
	Immediate() string

	// RefusesAcks reports whether the table of l, as it is now, has anything that may refuse the ack of one row and take that of another. If in doubt it has.
	RefusesAcks(ctx context.Context, db Execer, l *Layout) (bool, error)

	// LockFree finds out about many rows, known as in Many, and waits for nobody: it returns
	// the number of each that is still its delivery's, and 1 if it has locked it now, as
	// a settlement needs it or as a renewal does, or 0 if somebody else has it locked. Empty: locks are waited for.
	LockFree(l *Layout, renewal bool) string
	// EndsWaits reports whether connections end a wait for a lock by themselves, within
	// a second or so, so that no statement has to be cut off; Waited, whether err says that of a statement.
	EndsWaits() bool
	Waited(err error) bool
	// Pack returns the parameter :rows of a database whose statements about many rows take all that is known of
	// them in one. That comes in this order for each row: id, attempt,
	// token, delay, cause, next_token; nil if it is not known.
	Pack(rows [][]any) any
}
