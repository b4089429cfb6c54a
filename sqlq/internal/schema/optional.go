package schema

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file holds most optional interfaces of a [Dialect], each with the fallback for a dialect that
// lacks it. They are detected by type assertions, so a changed signature would silently select the
// fallback. Each database package therefore asserts its interfaces in optional_test.go and
// migrations_test.go.
//
// This package and package migrate declare further optional interfaces in the files of their subjects, such
// as autocommit.go. Some are unexported: package consume has lockLimiter and packetLimiter, and package
// database has replicator, primaryAsker, poolChecker, lockSkippingReader, lockWaitDecliner,
// lockWaitLimiter, dirtyReader, overflower and ddlPooler.

// Server is the dialect of a database with concurrent writers, row locks and advisory locks.
// Without it, RowLock is unavailable, advisory locks are held in the process, and rows are settled
// one by one.
type Server interface {
	Dialect

	// LockRows returns a query that locks up to limit due rows, skipping locked ones, and returns
	// their [Layout.Fields] in claim order. If Committed is supported, a last text column
	// identifies the transaction. limit is a parameter or a number.
	LockRows(l *Layout, limit string) string
	// Relock returns a query that locks row :id again if its attempt is still :attempt. It returns
	// the ID and the transaction as LockRows does, or no row if another worker has claimed it.
	Relock(l *Layout) string
	// Count returns a statement that increments the attempt of row :id, if it is still :attempt and
	// the row is not locked.
	Count(l *Layout) string

	// TryLocks returns a query that scans up to :scan due rows in claim order and takes up to
	// :limit distinct advisory locks that are free and not in the list :held. It returns each row's
	// ID and lock. lock is the name's expression over a row t.
	TryLocks(l *Layout, lock string) string
	// ClaimMany is ClaimOne for the rows in the list :ids.
	ClaimMany(l *Layout) string
	// HeldLocks returns a query for the advisory locks held by any session, in the form of
	// TryLocks. It is empty if unsupported.
	HeldLocks() string
	// Unlock returns an expression that releases the advisory lock in a parameter. It yields true
	// or 1 if this connection held the lock.
	Unlock(param string) string

	// Many returns SQL that applies a change to many rows and returns the zero-based positions of
	// those that passed the fence. If it is empty, rows are settled one by one.
	Many(l *Layout, c Change) string

	// Committed returns a query for the result of :transaction: 1 if committed, 0 if rolled back, 2
	// if it ended with an unknown result, or NULL if it may still be open. It is empty if
	// unsupported.
	Committed() string
	// ReusesNames reports whether a transaction name (see [Conn.Name]) can be reused soon after it
	// ends.
	ReusesNames() bool

	// Defers reports whether the database has deferred constraints.
	Defers(ctx context.Context, db driver.Execer) (bool, error)
	// Immediate returns the statement that checks deferred constraints now, or "" if there are
	// never any.
	Immediate() string

	// RefusesAcks reports whether the table could reject the ack of one row and accept that of
	// another. If in doubt, it returns true.
	RefusesAcks(ctx context.Context, db driver.Execer, l *Layout) (bool, error)

	// LockFree returns a query that tries to lock rows, identified as in Many, for a settlement or
	// a renewal without waiting. For each row that passes the fence it returns the position, and 1
	// if it got the lock or else 0. If it is empty, statements wait for locks.
	LockFree(l *Layout, renewal bool) string
	// EndsWaits reports whether lock waits time out by themselves within about a second.
	EndsWaits() bool
	// Waited reports whether err means that a statement timed out or was cancelled while waiting.
	Waited(err error) bool
	// Pack encodes the parameter :rows, for a database that takes all per-row values in one
	// parameter. Each row holds id, attempt, token, delay, cause and next_token, with nil for
	// unknown values.
	Pack(rows [][]any) any
}

// Publishing.

// StatementClock is for a database whose usual clock may not advance between the statements of a
// batch. Without it, due times come from [Dialect.Later].
type StatementClock interface {
	// LaterThanStatement is like Dialect.Later, but counts from the time when the statement runs.
	LaterThanStatement(c Column, micros string) string
}

// IDReplier is for a database whose [Dialect.RowReturning] misses an id that a trigger sets. Without it,
// those statements are used for every row.
type IDReplier interface {
	// StepsWithID returns steps that run an INSERT of one row and report its id, or nil.
	StepsWithID(insert driver.Step, report func(id any)) []driver.Step
}

// KeyGuarder provides the statements that limit the locks on unique keys. Without it, all
// [KeyGuards] are empty, and publishers run none of them.
type KeyGuarder interface {
	// KeyGuards returns the guards of a table. waiting is the condition for Pin on a row t.
	KeyGuards(l *Layout, waiting string) KeyGuards
}

// PayloadGuard is for a database that would silently convert a payload after its column has changed
// type. Without it, the payload is passed as [Dialect.In] returns it.
type PayloadGuard interface {
	// GuardPayload wraps a value so that the statement fails instead.
	GuardPayload(l *Layout, value string) string
}

// SequenceErrors recognizes the duplicate keys that a sequence causes. Without it, every duplicate key
// is blamed on the message.
type SequenceErrors interface {
	// LaggingSequence returns the sequence that generated the duplicate key of failure, and the
	// statement that advances it. The name is empty for any other failure.
	LaggingSequence(ctx context.Context, ex driver.Execer, failure error) (name, fix string, err error)
}

// TimeLimitErrors recognizes the timeouts that [Server.Waited] does not report. Without it, they count
// as an outage.
type TimeLimitErrors interface {
	// ExceededTimeLimit reports whether the database ended a statement that had waited or run too long.
	ExceededTimeLimit(err error) bool
}

// Consuming.

// Suppressor is for a database in which a trigger, rule or policy can leave a row unchanged while
// the statement succeeds. Without it, the lock forms do not check for that when a consumer starts.
type Suppressor interface {
	// Suppresses reports whether the table has anything that may suppress an UPDATE or DELETE.
	Suppresses(ctx context.Context, db driver.Execer, l *Layout) (bool, error)
}

// StepsWriter is for a [Server] that stores the durable steps of many jobs with one statement. Without
// it, each step has its own commit.
type StepsWriter interface {
	// WriteSteps returns SQL that applies w to many rows, and returns the zero-based positions of those
	// that it has written. It skips locked rows. It takes lists as [Server].Many does, or the parameter
	// :rows, in which each row holds id, attempt, token and the values of w.Lists.
	WriteSteps(l *Layout, w StepsWrite) string
}

// RoleSwitcher is for a database in which a transaction can change its role. Without it, a transactional
// step is stored as the role that the pool has selected for the handler.
type RoleSwitcher interface {
	// SessionRole returns a query for the session's role.
	SessionRole() string
	// SwitchRole returns a query that takes a role, switches to it until the transaction ends, and
	// returns the previous and the new role. It returns no row if the session has that role, or cannot
	// switch to it.
	SwitchRole() string
}

// Lookup and retention.

// HeapDialect is for a database whose indexes do not order equal entries by the primary key. Sorting
// by an id that an index does not name would then read all rows with an equal value. Without it,
// completed jobs are sorted and paged by time and id.
type HeapDialect interface {
	// IndexesOmitID reports whether that is the case.
	IndexesOmitID() bool
}

// LockSkipper is for a database with row locks. Without it, a purge runs a plain DELETE.
type LockSkipper interface {
	// DeleteUnlocked returns a statement that deletes the rows t in the list :among that meet a
	// condition. It skips locked rows, and locks no others.
	DeleteUnlocked(l *Layout, condition string) string
}

// UnlockedSelector is for a [LockSkipper] whose triggers can skip a deletion without an error.
// Without it, a purge does not detect skipped deletions.
type UnlockedSelector interface {
	// SelectUnlocked returns a query that locks the rows that DeleteUnlocked would delete.
	SelectUnlocked(l *Layout, condition string) string
}

// Tables and indexes.

// IndexForcer is for a database that keeps the plan of a statement while the table grows. Without it,
// statements in a caller's transaction get the plans that the session chooses.
type IndexForcer interface {
	// ForceIndexes makes the statements of tx use indexes, even on a small table, until restore is called.
	ForceIndexes(ctx context.Context, tx driver.Execer) (restore func() error, err error)
}

// PathChecker detects a session that resolves a table name differently from the pool. It is used
// when the pool cannot look the name up. Without it, the session's result is trusted.
type PathChecker interface {
	// CheckPath returns an error if the session's settings may lead the name to another table.
	CheckPath(ctx context.Context, ex driver.Execer, table string) error
}

// DefaultPathChecker recognizes a session in which no tenant is selected. Without it, such a session
// finds only the tables that its own settings lead to.
type DefaultPathChecker interface {
	// HasDefaultPath reports whether the session's settings select no particular schema.
	HasDefaultPath(ctx context.Context, ex driver.Execer) (bool, error)
	// IsOnlyTable reports whether schema has the table, and no other schema has one of that name.
	// Temporary tables do not count.
	IsOnlyTable(ctx context.Context, ex driver.Execer, schema, table string) (bool, error)
}

// PathSearcher is for a database that looks for a table in several schemas.
type PathSearcher interface {
	// FirstSchema returns the schema in which the session is meant to keep its tables. That schema need
	// not exist, and the case of its letters may differ.
	FirstSchema(ctx context.Context, ex driver.Execer) (string, error)
}

// VacuumExcluder is for a [ServerMigrator] whose background maintenance holds a table for longer than
// a migration lets other statements queue.
type VacuumExcluder interface {
	// ExcludeVacuum stops the maintenance of a table until the transaction of TryMigration ends. It
	// blocks no reader or writer, and does nothing if the table is missing.
	ExcludeVacuum(ctx context.Context, ex driver.Execer, t *Table) error
}

// RecordTuner is for a database in which a table with the job record has other storage settings.
// Without it, the record's migration only adds columns.
type RecordTuner interface {
	// TuneForRecord returns the statements that apply and revert those settings.
	TuneForRecord(t *Table) (up, down string)
}

// Compressor is for a database whose default compression of large values is slow. Without it, every column
// keeps the defaults.
type Compressor interface {
	// CompressQuickly returns a statement that gives a column a faster method, if the server has one.
	CompressQuickly(t *Table, column string) string
}

// IndexNamer is for a database whose index names are unique in a schema, not in a table. A renamed
// table keeps its indexes, and with them the names that a new table would use. CREATE INDEX IF NOT
// EXISTS would then do nothing. Without it, indexes always get their usual names.
type IndexNamer interface {
	// IndexNameTaken reports whether something other than an index of t has the name of i.
	IndexNameTaken(ctx context.Context, ex driver.Execer, t *Table, i *Index) (bool, error)
	// CreateIndex returns the statement of Dialect.Create that creates i.
	CreateIndex(t *Table, i *Index) string
}

// FloorsEncoder is for a database that cannot seek to positions that it reads from a list. Without it,
// :floors is JSON.
type FloorsEncoder interface {
	// Floors returns the argument :floors. Each position has a priority, and its floor and floor_id.
	// The statement also gets the :priority and :floor_id of the position that moved last. In a full
	// scan, :floor_id is NULL.
	Floors(l *Layout, positions []Args) any
}

// ClaimAdapter is for a dialect whose servers lock rows in different ways. Without it, all servers get the
// same claims.
type ClaimAdapter interface {
	// ForServer returns a dialect whose claims take the same rows, in the way that suits the server of ex.
	ForServer(ctx context.Context, ex driver.Execer) (Dialect, error)
}

// ShortPoller is for a database in which [Dialect.Due] costs much more than one index scan, even in an empty
// queue. Without it, every poll uses Due.
type ShortPoller interface {
	// DueSoon returns a query for up to :limit rows that are due within :delay microseconds, including
	// leased rows. It selects the microseconds until each can be claimed.
	DueSoon(l *Layout) string
}

// PlainSettler is a [Server] whose Many costs much more than an ordinary UPDATE of the same rows. Leased
// rows then try such a statement first. Without it, they always use Many.
type PlainSettler interface {
	// AllOrNone returns SQL that applies a change to the rows in :ids that meet a condition. It fails
	// unless there are :limit such rows.
	AllOrNone(l *Layout, c Change, condition string) string
	// MatchedFewer reports whether err may be that failure.
	MatchedFewer(err error) bool
	// ByID returns an argument whose value is values[i] in the row with the id ids[i].
	ByID(l *Layout, ids, values []any) any
	// MayHaveTriggers reports whether a trigger may run for the table's updates or deletions. Such a table
	// uses only Many, so that no trigger runs twice for one settlement.
	MayHaveTriggers(ctx context.Context, ex driver.Execer, l *Layout) (bool, error)
}
