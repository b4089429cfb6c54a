package schedule

import (
	"cmp"
	"context"
	"fmt"

	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// Store keeps schedules in a table, so that any process can change them at run time. The cost of
// enqueuing depends on the number of runs, not of schedules. Its names are separate from those of a
// [Scheduler].
//
//	store := a.ScheduleStore(reports)
//	err := a.Migrate(ctx)
//	err = store.Put(ctx, schedule.Stored{
//		Name: "report/acme",
//		When: schedule.Cron("0 7 * * mon", "Europe/Berlin"),
//		Job:  SendReport.Template(Report{Customer: "acme"}),
//	})
//
// Without the app, pass the store to [settle.Runtime.Add] in at least one process. A Store is safe for
// concurrent use while its fields do not change.
type Store struct {
	DB DB
	// To receives the jobs. It is an outbox, or any queue of a queue table, in DB. All processes must use
	// the same outbox or table. To may be nil in a process that does not call Serve.
	To Target
	// Table stores the schedules. The default is "stored_schedules".
	Table string
	// TableSchema is the table's schema or database. If it is empty, the connection's default applies.
	TableSchema string
	// DeadLetter is the [settle.Options].DeadLetter of the jobs' queues, if that names a separate table. Without
	// it, a job that has moved to such a table counts as gone.
	DeadLetter string

	tx   engine.Execer
	inTx bool // In was called, possibly with nil
}

// In returns a store whose methods run in the caller's transaction, such as postgres.Tx(tx). A changed
// schedule is locked until the transaction ends, and its runs wait for that.
//
// The transaction remains usable after [ErrNoEntry], and after an error marked by [settle.Permanent]. After
// any other error, roll back.
func (s *Store) In(tx engine.Execer) *Store {
	in := *s
	in.tx = tx
	in.inTx = true
	return &in
}

// Name implements [settle.Service].
func (s *Store) Name() string { return fmt.Sprintf("schedule: store %q", s.tableName()) }

func (s *Store) tableName() string { return cmp.Or(s.Table, tableprefix.StoredSchedules) }

// The steps of the table. A new step is numbered above all released steps of any table, so that it comes
// last in a set.
const (
	storeVersion     = 21
	storeRunsVersion = 23
)

// Migrations returns the table's schema as versioned steps, for Migrate or a migration tool.
func (s *Store) Migrations() sqlq.Migrations {
	t, err := s.describe()
	if err != nil {
		return database.NoMigrations(t.DB, err)
	}
	target := &migrate.Target{
		Dialect: t.DB.Dialect.Name(), Table: schema.Table{Table: sqlq.Table{Schema: t.Schema, Name: t.Name}},
		Columns: t.Columns, Create: t.create(), Added: t.addedColumns(),
	}
	return target.ExtendedMigrations(t.DB.Dialect, storeVersion, storeRunsVersion, "runs")
}

// describe validates the fields without I/O, and returns the table. Its DB is nil if that of s is.
func (s *Store) describe() (*storeTable, error) {
	t := &storeTable{table.Table{
		Schema: s.TableSchema, Name: s.tableName(), Source: s.Name(), Kind: "schedule store", Columns: firstStoreColumns,
	}}
	if s.DB == nil || s.DB.Database() == nil {
		return t, t.Reject("DB", "must not be nil", "set it to the result of postgres.Open, mysql.Open or sqlite.Open")
	}
	t.DB = s.DB.Database()
	if s.inTx && s.tx == nil {
		return t, t.Reject("In", "the transaction is nil", "pass one, such as postgres.Tx(tx)")
	}
	if s.To == nil {
		return t, nil
	}
	if to, ok := s.To.(DB); !ok || to.Database() != t.DB {
		return t, t.Reject("To", "is not a queue table or an outbox of Store.DB", "use the same DB value; to reach a broker, use an outbox")
	}
	return t, nil
}

// storeWork is one call's access to the table.
type storeWork func(ctx context.Context, t *storeTable, ex driver.Execer) error

// read calls work with the caller's transaction, or else with the pool. The statements of work use indexes,
// because a plan that was made for a small table is kept while the table grows.
func (s *Store) read(ctx context.Context, doing string, work storeWork) error {
	t, err := s.describe()
	if err != nil {
		return err
	}
	ex := database.Reader(t.DB)
	if s.inTx {
		ex = s.tx
		ctx = database.StatementContext(ctx, t.DB)
	}
	err = t.locate(ctx, ex)
	restore := func() error { return nil }
	if d, ok := t.DB.Dialect.(schema.IndexForcer); ok && s.inTx && err == nil {
		restore, err = d.ForceIndexes(ctx, ex)
	}
	if err == nil {
		err = cmp.Or(work(hook.SQLPoll(ctx), t, ex), restore())
	}
	return t.explain(ctx, ex, doing, err)
}

// commit calls work in a new transaction. It may call work again.
func (s *Store) commit(ctx context.Context, doing string, work storeWork) error {
	return s.read(ctx, doing, func(ctx context.Context, t *storeTable, _ driver.Execer) error {
		return database.CommitLimited(ctx, t.DB, func(tx driver.Execer) error { return work(ctx, t, tx) })
	})
}

// write calls work with the caller's transaction, or else with a new one. That one waits for a lock until
// ctx ends, also in a pool whose lock timeout settle has shortened.
func (s *Store) write(ctx context.Context, doing string, work storeWork) error {
	if s.inTx {
		return s.read(ctx, doing, work)
	}
	for {
		var locked bool
		err := s.commit(ctx, doing, func(ctx context.Context, t *storeTable, tx driver.Execer) error {
			err := work(ctx, t, tx)
			server, ok := t.DB.Dialect.(schema.Server)
			locked = ok && server.EndsWaits() && database.Classify(t.DB, err).Locked
			return err
		})
		if !locked || ctx.Err() != nil {
			return err
		}
	}
}
