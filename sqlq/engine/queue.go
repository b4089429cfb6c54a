package engine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Queue is one queue in a SQL table. It implements [sqlq.Queue] and [sqlq.Enqueuer], and is safe
// for concurrent use.
type Queue struct {
	db      *Database
	table   schema.Table
	name    string
	key     schema.QueueKey  // identifies the queue for wake-ups and locks
	invalid error            // the validation error, returned by the first call
	related []*schema.Layout // see [Queue.ReadsBeside]
	admin   *admin.Queue

	loading database.SharedLoad // of inserts
	mu      sync.Mutex          // guards inserts
	inserts *inserts            // nil until first use
}

var _ sqlq.Queue = (*Queue)(nil)

// NewQueue returns the queue that table describes. It does no I/O. An invalid table is reported by
// the first call that uses it.
func NewQueue(db *Database, table sqlq.Table) *Queue {
	t := database.BindTable(db, table)
	if t.Form == nil {
		t.Form = sqlq.Lease{}
	}
	name := schema.QueueName(db.Dialect, t.Name, t.GroupValue)
	q := &Queue{db: db, table: t, name: name, key: schema.KeyOf(&t, db.Dialect), invalid: schema.Validate(&t, name)}
	q.admin = admin.NewQueue(db, t, name, q.key, q.invalid, q.forget)
	return q
}

// Database returns the database that the queue was created with.
func (q *Queue) Database() *Database { return q.db }

// Name implements [settle.Source].
func (q *Queue) Name() string { return q.name }

// Place implements [settle.Source].
func (q *Queue) Place() settle.Place { return schema.PlaceOf(&q.table, q.db.Dialect) }

// Table returns the table description that the queue was created with.
func (q *Queue) Table() sqlq.Table { return q.table.Table }

// DefaultDeadLetter returns the dead-letter group that applies if Options.DeadLetter is empty: the queue's
// group followed by ".dead". It is empty for a table without groups.
func (q *Queue) DefaultDeadLetter() string {
	if q.table.Group == "" || q.table.GroupValue == "" {
		return ""
	}
	return q.table.GroupValue + ".dead"
}

// Check implements [settle.Source].
func (q *Queue) Check(r settle.Registration) error {
	if q.invalid != nil {
		return q.invalid
	}
	for _, s := range [][2]string{{"GroupValue", q.table.GroupValue}, {"DeadLetter", r.DeadLetter}} {
		if q.table.Unique != "" && admin.IsInternalName(s[1]) {
			return schema.ConfigError(q.name, s[0], fmt.Sprintf(`%q ends in "/unique" or "/cancel", so its rows would mix with the internal rows of another queue`, s[1]),
				"use another name, and move the waiting rows to it with an UPDATE")
		}
	}
	return q.consumable().CheckAttemptLimit(r)
}

// Open implements [settle.Source]. It validates the table and the registration before it claims any
// row.
func (q *Queue) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if err := q.Check(r); err != nil {
		return nil, err
	}
	return q.consumable().Open(ctx, r, nil)
}

// Schema returns the SQL that creates the table and its indexes if they are missing. It does no
// I/O.
func (q *Queue) Schema() string {
	if q.invalid != nil {
		return ""
	}
	return sqlq.SQL(q.db.Dialect.Create(&q.table))
}

// CreateTable creates the table and its indexes if they are missing. It never alters the columns of
// an existing table, and returns a [*settle.ConfigError] if a required column is missing or has an
// unsuitable type. If nothing is missing it only reads, and needs no CREATE privilege.
func (q *Queue) CreateTable(ctx context.Context) error {
	return q.call(ctx, "creating the table", func() error {
		if made, err := q.db.Made(ctx, &q.table); err != nil {
			return err
		} else if made {
			return database.RetryTx(ctx, q.db, func() error {
				_, err := q.fitting(ctx, q.db.DB)
				return err
			})
		}
		if err := database.CommitDDL(ctx, q.db, func(ex Execer) error { return q.create(ctx, ex) }); err != nil {
			return err
		}
		q.forget()
		_, err := q.db.SchemaOf(ctx, q.db.DB, q.table.Schema, q.table.Name) // so that no transaction has to
		return err
	})
}

func (q *Queue) create(ctx context.Context, ex Execer) error {
	table, err := q.fitting(ctx, ex)
	if err != nil {
		return err
	}
	all, err := q.db.CreateStatements(ctx, ex, table)
	if err != nil {
		return err
	}
	for _, text := range all {
		if _, err := ex.Exec(ctx, text); err != nil {
			return err
		}
	}
	return nil
}

// fitting returns the table as it is created, and rejects an existing table that is unusable.
func (q *Queue) fitting(ctx context.Context, ex Execer) (*schema.Table, error) {
	table := q.table
	there, err := q.db.Dialect.Found(ctx, ex, table.Schema, table.Name)
	if err != nil || len(there) == 0 {
		return &table, err
	}
	l, err := schema.LoadLayout(ctx, ex, q.db.Dialect, q.table, q.name)
	if err != nil {
		return nil, err
	}
	if name := schema.UnmappedColumn(l); name != "" {
		return nil, schema.ConfigError(q.name, hook.SettingGroup, fmt.Sprintf("the table already exists, and inserts would fail: required column %q has no role", name),
			"set Group and GroupValue if it holds a queue name; otherwise give it a default")
	}
	// Skip the indexes on missing columns.
	table.Unique = l.Unique
	table.Batch = l.Batch
	return &table, nil
}

// call runs a database operation and adds the queue's name to its error.
func (q *Queue) call(ctx context.Context, doing string, do func() error) error {
	if q.invalid != nil {
		return q.invalid
	}
	if err := do(); err != nil {
		return q.db.Dialect.Explain(q.name, fmt.Errorf("%s: %w", doing, err))
	}
	return nil
}

// Wake makes this queue's consumers in this process poll now, and notifies other processes if the
// database supports that. Call it after inserting rows with custom SQL. Publishing wakes consumers
// automatically.
func (q *Queue) Wake() {
	shared, err := q.db.Shared(context.Background())
	if err == nil {
		database.WakeQueue(shared, q.key, 0)
	}
}

// WakeOnCommit makes consumers poll soon after a transaction that inserts rows with custom SQL
// commits. Run the returned steps in that transaction.
func (q *Queue) WakeOnCommit(ctx context.Context) []Step {
	return database.WakeOnCommit(ctx, q.db, q.key, 0)
}

// Len returns the number of ready, delayed and running messages. Processed rows are not counted. It
// counts every row, which is slow for a large backlog.
//
// Use Len for an exact total, [Queue.Depth] for monitoring, and [Queue.CountJobs] for a count by
// job state.
func (q *Queue) Len(ctx context.Context) (int, error) {
	return q.admin.Len(ctx)
}

// Purge deletes this queue's rows that were processed more than olderThan ago, up to 500 per
// transaction, and returns their number. The table must have a ProcessedAt column.
//
// If a foreign key or trigger protects some rows, Purge deletes the others. It then returns an error
// if the database rejected a deletion, or silently skipped 500 or more. For fewer, it logs a warning.
func (q *Queue) Purge(ctx context.Context, olderThan time.Duration) (int64, error) {
	return q.admin.Purge(ctx, olderThan)
}

// consumable returns the consumer's view of the queue.
func (q *Queue) consumable() *consume.Queue {
	table := q.table
	requests := admin.CancelRequests{Queue: q.admin}
	if q.db.SessionsVary {
		table = database.PinTable(q.db, q.table.Table)
		requests.Queue = admin.NewQueue(q.db, table, q.name, q.key, q.invalid, nil)
	}
	return &consume.Queue{DB: q.db, Table: table, Name: q.name, Key: q.key, Related: q.related, Requests: requests, SweepHolds: requests.Queue.SweepHolds}
}

var _ settle.ServerSource = (*Queue)(nil)

// Server implements [settle.ServerSource]. It returns the first configured host of the database.
func (q *Queue) Server() settle.Server { return q.db.Server }

// ReadsBeside declares that claimed rows are looked up by id in another table, so that consumers
// keep that table's statistics fresh too. Call it before Open.
func (q *Queue) ReadsBeside(l *schema.Layout) { q.related = append(q.related, l) }

// SQL returns every statement that Publish and a consumer with these options run. A comment above
// each gives its name and its parameters in placeholder order. SQL reads the table's columns.
func (q *Queue) SQL(ctx context.Context, o settle.Options) (string, error) {
	if q.invalid != nil {
		return "", q.invalid
	}
	r := settle.Registration{MaxAttempts: o.MaxAttempts, MaxCrashes: o.MaxCrashes, Batch: max(1, o.BatchSize)}
	r.DeadLetter, r.NoDeadLetter = o.DeadLetterFor(q)
	if err := q.consumable().CheckAttemptLimit(r); err != nil {
		return "", err
	}
	l, err := q.consumable().LoadLayout(ctx, r)
	if err != nil {
		return "", err
	}
	t, err := schema.Build(l, r.Batch, q.name)
	if err != nil {
		return "", err
	}
	in, err := q.prepare(ctx, q.db.DB, true)
	if err != nil {
		return "", err
	}
	var out schema.Listing
	out.Add("publish", in.plain[0][0])
	out.Add("publish with an id", in.plain[1][0])
	out.Add("publish what expires", in.plain[0][1])
	once, err := newUniqueInserts(in)
	if err != nil {
		return "", err
	}
	if once != nil {
		out.Add("publish with a key", once.waiting[0]...)
		out.Add("publish with a key for a time", once.timed[0]...)
	}
	out.AddAll(t, r.DeadLetter != "")
	for _, name := range slices.Sorted(maps.Keys(l.Events)) {
		fmt.Fprintf(&out, "-- event %s\n%s;\n\n", name, strings.Join(l.Events[name], ";\n"))
	}
	return out.String(), nil
}

// Migrations returns the numbered schema migrations that create the table, for use with a migration
// tool.
func (q *Queue) Migrations() sqlq.Migrations {
	if q.invalid != nil {
		return database.NoMigrations(q.db, q.invalid)
	}
	return migrate.QueueMigrations(&q.table, q.db.Dialect)
}

// SignalMigrations returns the step that indexes the signals in a job table. It is meant for package app.
func SignalMigrations(jobs *Queue) sqlq.Migrations {
	if jobs.invalid != nil {
		return database.NoMigrations(jobs.db, jobs.invalid)
	}
	return migrate.SignalMigrations(&jobs.table, jobs.db.Dialect)
}

// Diff returns the SQL that brings the table up to date: missing columns, missing indexes and wider
// types. It returns "" if the table is up to date, and the SQL that creates it if it is missing.
// Diff changes nothing.
func (q *Queue) Diff(ctx context.Context) (string, error) {
	var all []string
	err := q.call(ctx, "comparing the table", func() (err error) {
		all, err = q.db.Lacks(ctx, q.table.Table, q.name)
		return err
	})
	return sqlq.SQL(all), err
}
