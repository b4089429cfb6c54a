package schedule

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// The result must not depend on the database's collation.
func TestScheduler_EntryNamesIgnoreCaseButNotAccents(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		db := open()
		now := noon
		jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
		for i, e := range []Entry{{Name: "Café", When: Cron("0 12 * * THU", "")}, {Name: "café", When: Cron("0 12 * * thu", "")}, {Name: "cafe", When: Cron("0 12 * * thu", "")}} {
			e.To = jobs
			e.Message = stamped
			s := &Scheduler{DB: db, Entries: []Entry{e}}
			require.NoError(t, s.CreateTable(t.Context()))
			r := prepare(t, s, &now)
			pollOnce(t, r)
			require.NoError(t, r.entries[0].lastErr)
			assert.Len(t, published(t, db.Database()), min(i, 1), "the third name is a new entry, which has no run yet")
			now = now.Add(7 * 24 * time.Hour)
		}
	})
}

// An operator can repeat a run by setting last_at to an earlier RFC 3339 time. An invalid value
// fails only its own entry.
func TestScheduler_ReadsManuallyEditedLastTime(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		db := open()
		now := noon
		jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
		s := &Scheduler{DB: db}
		for _, name := range []string{"again", "odd"} {
			s.Entries = append(s.Entries, Entry{Name: name, When: Every(time.Hour), To: jobs, Message: func(at time.Time) settle.Message {
				return settle.Message{Body: []byte(name + at.Format(" 15"))}
			}})
		}
		require.NoError(t, s.CreateTable(t.Context()))
		r := prepare(t, s, &now)
		pollOnce(t, r)
		sqltest.Exec(t, db.Database(), "UPDATE schedules SET last_at = '2026-12-17T10:59:00.000Z' WHERE entry LIKE 'again%'")
		sqltest.Exec(t, db.Database(), "UPDATE schedules SET last_at = '2026-12-17 10:59:00' WHERE entry LIKE 'odd%'")
		pollOnce(t, r)
		assert.Equal(t, []string{"again 12"}, published(t, db.Database()))
		assert.ErrorContains(t, r.entries[1].lastErr, `"2026-12-17 10:59:00"`)
	})
}

func TestRun_WarnsOfUnloggedTable(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres, sqltest.NewDatabase(t, sqltest.Postgres))
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	said := ""
	s := &Scheduler{DB: db, Logger: slog.New(slog.NewTextHandler(writer(func(line string) {
		said = line
		cancel()
	}), nil))}
	require.NoError(t, s.CreateTable(t.Context()))
	sqltest.Exec(t, db.Database(), "ALTER TABLE schedules SET UNLOGGED")
	require.NoError(t, s.Run(ctx))
	assert.Contains(t, said, "is UNLOGGED")
}

// Wrong columns or a missing privilege fail at startup, not at an entry's first run.
func TestRun_RejectsUnusableTable(t *testing.T) {
	t.Parallel()
	refused := func(t *testing.T, err error, wantErr string) {
		t.Helper()
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config)
		assert.ErrorContains(t, err, wantErr)
	}
	eachDatabase(t, func(t *testing.T, open func() DB) {
		db := open()
		sqltest.Exec(t, db.Database(), "CREATE TABLE schedules (id int, course varchar(10))")
		s := &Scheduler{DB: db, Logger: sqltest.Quiet}
		refused(t, s.CreateTable(t.Context()), `no column "entry"`)
		refused(t, s.Run(t.Context()), `no column "entry"`)
	})
	t.Run("a right", func(t *testing.T) {
		url := sqltest.NewDatabase(t, sqltest.Postgres)
		db := open(t, sqltest.Postgres, url)
		require.NoError(t, (&Scheduler{DB: db}).CreateTable(t.Context()))
		role := sqltest.One[string](t, db.Database(), "SELECT current_schema()::text")
		sqltest.Exec(t, db.Database(), fmt.Sprintf("CREATE ROLE %[1]s; GRANT USAGE ON SCHEMA %[1]s TO %[1]s; GRANT SELECT, INSERT ON schedules TO %[1]s", role))
		t.Cleanup(func() { sqltest.Exec(t, db.Database(), fmt.Sprintf("DROP OWNED BY %[1]s; DROP ROLE %[1]s", role)) })
		s := &Scheduler{DB: open(t, sqltest.Postgres, url+"&role="+role), Logger: sqltest.Quiet}
		require.NoError(t, s.CreateTable(t.Context()), "an existing table needs no CREATE privilege")
		refused(t, s.Run(t.Context()), "permission denied")
	})
}

// If a trigger keeps last_at unchanged, nothing is published, because the run would repeat every
// minute. A last_at in the future is reported too.
func TestScheduler_ReportsStuckOrFutureLastTime(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres, sqltest.NewDatabase(t, sqltest.Postgres))
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	now := noon
	s := &Scheduler{DB: db, Entries: []Entry{{Name: "hourly", When: Every(time.Hour), To: jobs, Message: stamped}}}
	require.NoError(t, s.CreateTable(t.Context()))
	r := prepare(t, s, &now)
	pollOnce(t, r)
	now = now.Add(time.Hour)
	for _, returned := range []string{"NULL", "OLD"} {
		sqltest.Exec(t, db.Database(), "CREATE OR REPLACE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN "+returned+"; END'")
		sqltest.Exec(t, db.Database(), "CREATE OR REPLACE TRIGGER keep BEFORE UPDATE ON schedules FOR EACH ROW EXECUTE FUNCTION keep()")
		pollOnce(t, r)
		require.ErrorContains(t, r.entries[0].lastErr, "last_at is unchanged", returned)
		assert.Empty(t, published(t, db.Database()))
	}
	sqltest.Exec(t, db.Database(), "DROP TRIGGER keep ON schedules")
	pollOnce(t, r)
	require.NoError(t, r.entries[0].lastErr)
	assert.Len(t, published(t, db.Database()), 1)
	now = now.Add(-time.Hour)
	pollOnce(t, r)
	assert.ErrorContains(t, r.entries[0].lastErr, "is in the future")
}
