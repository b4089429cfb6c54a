package sqltest

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Retention tests the retention service. Its subtests share a database.
func Retention(t *testing.T, db *engine.Database) {
	for name, test := range map[string]func(*testing.T, *engine.Database){
		"old rows only": purgesOldRows, "dead-letter table": purgesDeadTable, "many processes": purgesConcurrently,
		"protected row": skipsProtectedRow, "kept rows": continuesPastKeptRows,
		"health": reportsHealth, "configuration": rejectsRetention,
	} {
		t.Run(name, func(t *testing.T) { test(t, db) })
	}
}

// keptTable returns a table that keeps processed rows.
func keptTable(name, group string) sqlq.Table {
	table := sqlq.Standard(name, group)
	table.ProcessedAt = "processed_at"
	table.Priority = "priority"
	return table
}

// hoursAgo returns a time literal. Tests use ages that exceed every time zone offset.
func hoursAgo(db *engine.Database, hours int) string {
	at := time.Now().UTC().Add(-time.Duration(hours) * time.Hour)
	if db.OneWriter {
		return fmt.Sprint(at.UnixMicro())
	}
	return at.Format("'2006-01-02 15:04:05'")
}

// deletions is a log handler that adds up the rows that retention reports.
type deletions struct {
	slog.Handler
	rows, problems atomic.Int64
}

func (d *deletions) Enabled(context.Context, slog.Level) bool { return true }

func (d *deletions) Handle(_ context.Context, r slog.Record) error {
	if r.Level > slog.LevelInfo {
		d.problems.Add(1)
	}
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "rows" {
			d.rows.Add(a.Value.Int64())
		}
		return true
	})
	return nil
}

func (d *deletions) await(t *testing.T, rows int64) {
	t.Helper()
	require.Eventually(t, func() bool { return d.rows.Load() >= rows }, Deadline, 5*time.Millisecond)
}

// retain runs n retention services.
func retain(t *testing.T, q *engine.Queue, r sqlq.Retention, n int) (log *deletions, rt *settle.Runtime, stop func() error) {
	log = &deletions{Handler: slog.DiscardHandler}
	r.Logger = slog.New(log)
	r.Every = 50 * time.Millisecond
	stop = Serve(t, func(r0 *settle.Runtime) {
		rt = r0
		for range n {
			rt.Add(q.Retention(r))
		}
	})
	return log, rt, stop
}

func purgesOldRows(t *testing.T, db *engine.Database) {
	q := Create(t, db, keptTable("kept", "main"))
	ancient := hoursAgo(db, 500)
	old := hoursAgo(db, 200)
	young := hoursAgo(db, 30)
	const dead = "attempt = 4, cause = 'failed', retry_after = "
	for key, row := range map[string]struct{ group, set string }{
		"gone: processed":          {"main", "processed_at = " + old},
		"gone: dead":               {"main.dead", dead + ancient},
		"gone: dead, urgent":       {"main.dead", dead + ancient + ", priority = 9"},
		"recently processed":       {"main", "processed_at = " + young + ", retry_after = " + ancient},
		"recently dead":            {"main.dead", dead + old},
		"waiting":                  {"main", "retry_after = " + ancient},
		"retrying":                 {"main", dead + ancient},
		"never attempted":          {"main.dead", "retry_after = " + ancient},
		"leased":                   {"main.dead", dead + ancient + ", locked_until = " + hoursAgo(db, -100)},
		"processed, other queue":   {"other", "processed_at = " + ancient},
		"dead, from another queue": {"other.dead", dead + ancient},
	} {
		require.NoError(t, q.Publish(t.Context(), settle.Message{To: row.group, Key: key}))
		Exec(t, db, fmt.Sprintf("UPDATE kept SET %s WHERE msg_key = '%s'", row.set, key))
	}
	log, rt, stop := retain(t, q, sqlq.Retention{KeepProcessed: 100 * time.Hour, KeepDead: 300 * time.Hour, DeadLetter: "main.dead"}, 1)
	log.await(t, 3)
	assert.Equal(t, settle.StateOpen, rt.Services()[0].State)
	require.NoError(t, stop())
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM kept WHERE msg_key LIKE 'gone%'"))
	assert.Equal(t, 8, One[int](t, db, "SELECT count(*) FROM kept"))
	assert.Zero(t, log.problems.Load())
}

// The name of the table does not mark it as a dead-letter queue, so the subscription confirms it.
func purgesDeadTable(t *testing.T, db *engine.Database) {
	table := sqlq.Standard("ungrouped", "")
	table.IDType = "varchar(40)"
	q := Create(t, db, table)
	table.Name = "failures"
	Create(t, db, table)
	Publish(t, q, "a", "b")
	log := &deletions{Handler: slog.DiscardHandler}
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(assert.AnError) }, settle.Options{MaxAttempts: 1, DeadLetter: "failures"})
		rt.Add(q.Retention(sqlq.Retention{KeepDead: time.Millisecond, DeadLetter: "failures", Every: 50 * time.Millisecond, Logger: slog.New(log)}))
	})
	log.await(t, 2)
	require.NoError(t, stop())
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM failures"))
}

func purgesConcurrently(t *testing.T, db *engine.Database) {
	const rows = 1200
	q := Create(t, db, keptTable("backlog", "main"))
	require.NoError(t, q.Publish(t.Context(), slices.Repeat([]settle.Message{{}}, rows)...))
	Exec(t, db, "UPDATE backlog SET processed_at = "+hoursAgo(db, 200))
	first := One[int](t, db, "SELECT min(id) FROM backlog")
	var log *deletions
	var stop func() error
	start := func() { log, _, stop = retain(t, q, sqlq.Retention{KeepProcessed: 100 * time.Hour}, 3) }
	if db.OneWriter {
		start()
	} else {
		require.NoError(t, db.Transact(t.Context(), db.DB, func(ex engine.Execer) error {
			_, err := ex.Exec(t.Context(), fmt.Sprint("UPDATE backlog SET cause = 'locked' WHERE id = ", first))
			start()
			log.await(t, rows-1) // a locked row does not hold up the others
			return err
		}))
	}
	log.await(t, rows)
	require.NoError(t, stop())
	assert.EqualValues(t, rows, log.rows.Load())
	assert.Zero(t, One[int](t, db, "SELECT count(*) FROM backlog"))
	assert.Zero(t, log.problems.Load())
}

func skipsProtectedRow(t *testing.T, db *engine.Database) {
	q := Create(t, db, keptTable("audited", "main"))
	Publish(t, q, "a", "b", "c")
	Exec(t, db, "UPDATE audited SET processed_at = "+hoursAgo(db, 200))
	if db.OneWriter { // where foreign keys are off by default
		Exec(t, db, "CREATE TRIGGER keep BEFORE DELETE ON audited WHEN old.id = 1 BEGIN SELECT RAISE(ABORT, 'audited'); END")
	} else {
		Exec(t, db, "CREATE TABLE audits (job bigint, FOREIGN KEY (job) REFERENCES audited (id))")
		Exec(t, db, "INSERT INTO audits SELECT min(id) FROM audited")
	}
	log, rt, stop := retain(t, q, sqlq.Retention{KeepProcessed: time.Hour}, 1)
	log.await(t, 2)
	require.Eventually(t, func() bool { return log.problems.Load() >= 2 }, Deadline, 5*time.Millisecond, "each purge warns")
	assert.Equal(t, settle.StateOpen, rt.Services()[0].State)
	require.NoError(t, stop())
	assert.Equal(t, 1, One[int](t, db, "SELECT count(*) FROM audited"))
}

func reportsHealth(t *testing.T, db *engine.Database) {
	AllowFallbacks(t) // the fault may end between a group and its parts
	q := Create(t, db, keptTable("renamed", "main"))
	_, rt, stop := retain(t, q, sqlq.Retention{KeepProcessed: time.Hour}, 1)
	works := func(want bool) {
		require.Eventually(t, func() bool {
			s := rt.Services()[0]
			return s.State != settle.StateOpening && s.State != settle.StateEnded && want == (s.Err == nil)
		}, Deadline, 5*time.Millisecond)
	}
	works(true)
	Exec(t, db, "ALTER TABLE renamed RENAME TO away")
	works(false)
	Exec(t, db, "ALTER TABLE away RENAME TO renamed")
	works(true)
	require.NoError(t, stop())
}

func rejectsRetention(t *testing.T, db *engine.Database) {
	standard := sqlq.Standard("plain", "main")
	q := Create(t, db, standard)
	Open(t, engine.NewQueue(db, sqlq.Standard("plain", "consumed.dead")), settle.Registration{})
	timeless := standard
	timeless.RetryAfter = ""
	dead := func(name string) sqlq.Retention { return sqlq.Retention{KeepDead: time.Hour, DeadLetter: name} }
	for want, service := range map[string]settle.Service{
		"no age is set":               q.Retention(sqlq.Retention{}),
		"is negative":                 q.Retention(sqlq.Retention{KeepDead: -1}),
		"no ProcessedAt column":       q.Retention(sqlq.Retention{KeepProcessed: time.Hour}),
		"without a dead-letter queue": q.Retention(dead("")),
		"it is the queue itself":      q.Retention(dead("table:plain")),
		"may be a live queue":         q.Retention(dead("other")),
		"this process consumes":       q.Retention(dead("consumed.dead")),
		"no such table":               q.Retention(dead("table:missing_dead")),
		"have no age":                 engine.NewQueue(db, timeless).Retention(dead("main.dead")),
	} {
		rt := &settle.Runtime{Logger: Quiet}
		rt.Add(service)
		ctx, cancel := context.WithTimeout(t.Context(), Deadline)
		err := rt.Run(ctx)
		cancel()
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config, want)
		assert.ErrorContains(t, err, want)
	}
}
