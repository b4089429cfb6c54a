package main

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file provides the tables on which features.go times a feature, and the helpers of its rows.

// featureTables are emptied before each set-up.
var featureTables = []string{
	"bench_jobs", "bench_jobs_steps", "bench_jobs_batches", "bench_jobs_batch_parts", "bench_jobs_children", "bench_schedules", "bench_stored_schedules", "bench_settle_control",
	"bench_outbox", "bench_outbox_relay", "bench_outbox_receipts", "bench_inbox", "bench_orders",
}

// featureBench has the clients of one measurement. Only the fields for its backend are set.
type featureBench struct {
	largeService // runs the command, and requests the pages of service
	cleanUps     []func()

	broker *featureBroker

	db       featureDB
	service  *app.App[app.Queue] // has the table prefix bench_ and no queues, and is not running
	jobs     *engine.Queue       // the queue "bench" of bench_jobs
	batches  *batch.Batches
	box      *outbox.Box
	inbox    *inbox.Box[*sql.Tx]
	store    *schedule.Store
	outdated *bool // set it to have the tables dropped, after a change of their definition

	// A set-up fills these for its task.
	batch *batch.Batch
	ids   []string
}

// featureDB hides the differences between postgres.DB and mysql.DB.
type featureDB struct {
	inbox.DB[*sql.Tx]
	queue    func(sqlq.Table) sqlq.Queue
	execer   func(*sql.Tx) engine.Execer
	handleTx func(*settle.Runtime, txHandler, settle.Options) // for the queue "bench"
	close    func() error
}

type txHandler = func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome

func (db featureDB) Queue(t sqlq.Table) app.Queue { return db.queue(t).(app.Queue) }

func openFeatureDB(d database) (featureDB, error) {
	if d.name == postgresDatabase.name {
		db, err := postgres.Open(os.Getenv(d.variable), postgres.Options{MaxConns: postgresConns})
		if err != nil {
			return featureDB{}, err
		}
		return featureDB{db.WithSQLTx(), queuesOf(db.Queue), postgres.SQLTx, func(rt *settle.Runtime, h txHandler, o settle.Options) {
			postgres.HandleSQLTx(rt, db.Queue(jobsTable()), h, o)
		}, db.Close}, nil
	}
	db, err := mysql.Open(os.Getenv(d.variable), mysql.Options{MaxConns: mysqlConns})
	if err != nil {
		return featureDB{}, err
	}
	return featureDB{db, queuesOf(db.Queue), mysql.Tx, func(rt *settle.Runtime, h txHandler, o settle.Options) {
		mysql.HandleTx(rt, db.Queue(jobsTable()), h, o)
	}, db.Close}, nil
}

// tableBackend gives each set-up empty tables. It keeps the tables and the pools until they are outdated, so
// that no row pays for connections or for the first read of the catalog.
func tableBackend(d database, areas []featureArea) featureBackend {
	outdated := true
	var pools featurePools
	drop := "DROP TABLE IF EXISTS " + strings.Join(featureTables, ", ")
	open := func(ctx context.Context, b *featureBench, _ int) error {
		b.outdated = &outdated
		if outdated {
			if err := pools.reopen(d); err != nil {
				return err
			}
		}
		if b.assemble(d, pools); !outdated {
			return b.empty(ctx)
		}
		err := cmp.Or(b.exec(ctx, drop), b.exec(ctx, "CREATE TABLE bench_orders (id VARCHAR(100) PRIMARY KEY)"),
			b.service.Migrate(ctx, b.box.Migrations(), b.inbox.Migrations(), b.service.ChildMigrations()))
		outdated = err != nil
		return cmp.Or(err, b.empty(ctx))
	}
	end := func() {
		if pools.plain != nil {
			if _, err := pools.plain.Exec(drop); err != nil {
				log.Printf("%s: dropping the tables: %v", d.name, err)
			}
		}
		pools.close()
	}
	return featureBackend{name: d.name, about: d.about, open: open, end: end, areas: areas}
}

// featurePools are the pools of plain SQL and of settle.
type featurePools struct {
	plain *sql.DB
	db    featureDB
}

func (p *featurePools) reopen(d database) (err error) {
	p.close()
	if p.plain, err = d.open(); err != nil {
		return err
	}
	p.plain.SetMaxIdleConns(postgresConns)
	p.db, err = openFeatureDB(d)
	return err
}

func (p *featurePools) close() {
	if p.plain != nil {
		p.plain.Close()
	}
	if p.db.close != nil {
		_ = p.db.close()
	}
	*p = featurePools{}
}

func (b *featureBench) assemble(d database, pools featurePools) {
	b.db = pools.db
	d.analyze = []string{"ANALYZE TABLE bench_jobs"}
	if d.name == postgresDatabase.name {
		d.analyze = []string{"VACUUM ANALYZE bench_jobs"} // a checkpoint would take longer than most rows
	}
	b.queueTable = &queueTable{database: d, queue: b.db.queue(jobsTable()), another: b.db.queue, sql: pools.plain}
	b.service = app.New(b.db, app.Config{TablePrefix: "bench_", Logger: errorLogger, UI: openUI})
	b.app = b.service.Base
	b.jobs = engine.NewQueue(b.db.Database(), jobsTable())
	b.batches = batch.New(b.jobs, batch.Options{})
	b.box = outbox.New(b.db, outbox.Standard("bench_outbox"), outbox.Options{Logger: errorLogger})
	b.inbox = inbox.New(b.db, inbox.Options{Consumer: "bench", Table: "bench_inbox", Logger: errorLogger})
	b.store = b.service.ScheduleStore(b.db.Queue(jobsTable()))
}

// empty removes all rows, discards the cached counts, and lets the queue read its table's columns.
func (b *featureBench) empty(ctx context.Context) error {
	if err := b.jobs.Publish(ctx, uniqueMessages(unique, 1)...); err != nil {
		return err
	}
	if _, err := b.jobs.ChangeJobs(ctx, nil, sqlq.JobChange{Action: sqlq.JobCancel}); err != nil {
		return err
	}
	for _, name := range featureTables {
		n, _, err := b.readPlainly(ctx, "SELECT 1 FROM "+name+" LIMIT 1")
		if n > 0 {
			err = b.exec(ctx, "TRUNCATE TABLE "+name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// command returns a task that runs the settle command.
func command(args ...string) task {
	return func(ctx context.Context, b *featureBench, _ int) error {
		_, err := b.run(args...)(ctx)
		return err
	}
}

// query returns a task that reads all rows of a query.
func query(text string) task {
	return func(ctx context.Context, b *featureBench, _ int) error {
		_, _, err := b.readPlainly(ctx, text)
		return err
	}
}

// statement returns a task that runs a statement. In its text, {now} stands for the current time.
func statement(text string) task {
	return func(ctx context.Context, b *featureBench, _ int) error {
		return b.exec(ctx, b.expand(text))
	}
}

// hasRows returns a check that a table has the given multiple of n rows. from may end in a WHERE clause.
func hasRows(from string, multiple int) task {
	return func(ctx context.Context, b *featureBench, n int) error {
		return sqlCount(b.sql, from).is(multiple * n)(ctx)
	}
}

func (b *featureBench) exec(ctx context.Context, text string) error {
	_, err := b.sql.ExecContext(ctx, text)
	return err
}

// either returns the SQL for the database.
func (b *featureBench) either(onPostgres, onMySQL string) string {
	if b.name == postgresDatabase.name {
		return onPostgres
	}
	return onMySQL
}

// inTx runs work in a transaction of the application.
func (b *featureBench) inTx(ctx context.Context, work func(*sql.Tx, engine.Execer) error) error {
	tx, err := b.sql.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // fails after the commit
	if err := work(tx, b.db.execer(tx)); err != nil {
		return err
	}
	return tx.Commit()
}

// insertPlainly runs head, n rows and tail as multi-row statements in one transaction. row is a format for the
// row's number.
func (b *featureBench) insertPlainly(ctx context.Context, n int, head, row, tail string) error {
	rows := make([]string, n)
	for i := range rows {
		rows[i] = fmt.Sprintf(row, i)
	}
	return b.inTx(ctx, func(tx *sql.Tx, _ engine.Execer) error {
		for part := range slices.Chunk(rows, plainRows) {
			if _, err := tx.ExecContext(ctx, head+" VALUES "+strings.Join(part, ", ")+" "+tail); err != nil {
				return err
			}
		}
		return nil
	})
}

// readPlainly reads all rows of a query. It returns their number, and the first column of the last.
func (b *featureBench) readPlainly(ctx context.Context, query string) (n int, last string, err error) {
	rows, err := b.sql.QueryContext(ctx, query)
	if err != nil {
		return 0, "", err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	into := []any{&last}
	for len(into) < len(columns) {
		into = append(into, new(any))
	}
	for ; err == nil && rows.Next(); n++ {
		err = rows.Scan(into...)
	}
	return n, last, cmp.Or(err, rows.Err())
}
