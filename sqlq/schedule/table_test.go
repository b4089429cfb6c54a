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
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// An entry whose name or times are written in other letters goes on, whatever the database takes for the same.
func TestAnEntryInOtherLettersGoesOn(t *testing.T) {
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
			takeTurn(t, r)
			require.NoError(t, r.entries[0].lastErr)
			assert.Len(t, published(t, db.Database()), min(i, 1), "the third is another, and begins")
			now = now.Add(7 * 24 * time.Hour)
		}
	})
}

// Who wants a time again writes the one before it into the table, in any form of it. What is no time is in no other entry's way.
func TestARowThatAPersonHasWritten(t *testing.T) {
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
		takeTurn(t, r)
		sqltest.Exec(t, db.Database(), "UPDATE schedules SET last_at = '2026-12-17T10:59:00.000Z' WHERE entry LIKE 'again%'")
		sqltest.Exec(t, db.Database(), "UPDATE schedules SET last_at = '2026-12-17 10:59:00' WHERE entry LIKE 'odd%'")
		takeTurn(t, r)
		assert.Equal(t, []string{"again 12"}, published(t, db.Database()))
		assert.ErrorContains(t, r.entries[1].lastErr, `"2026-12-17 10:59:00"`)
	})
}

// A table whose last times a crash takes is told of.
func TestATableThatMayLoseItsTimesIsToldOf(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres, sqltest.Home(t, sqltest.Postgres))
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

// A table that is for something else, or that the role may not write to, is refused at the start and not at the first time of an entry.
func TestATableThatCannotServeIsRefused(t *testing.T) {
	t.Parallel()
	refused := func(t *testing.T, err error, says string) {
		t.Helper()
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config)
		assert.ErrorContains(t, err, says)
	}
	eachDatabase(t, func(t *testing.T, open func() DB) {
		db := open()
		sqltest.Exec(t, db.Database(), "CREATE TABLE schedules (id int, course varchar(10))")
		s := &Scheduler{DB: db, Logger: sqltest.Quiet}
		refused(t, s.CreateTable(t.Context()), `no column "entry"`)
		refused(t, s.Run(t.Context()), `no column "entry"`)
	})
	t.Run("a right", func(t *testing.T) {
		url := sqltest.Home(t, sqltest.Postgres)
		db := open(t, sqltest.Postgres, url)
		require.NoError(t, (&Scheduler{DB: db}).CreateTable(t.Context()))
		role := sqltest.One[string](t, db.Database(), "SELECT current_schema()::text")
		sqltest.Exec(t, db.Database(), fmt.Sprintf("CREATE ROLE %[1]s; GRANT USAGE ON SCHEMA %[1]s TO %[1]s; GRANT SELECT, INSERT ON schedules TO %[1]s", role))
		t.Cleanup(func() { sqltest.Exec(t, db.Database(), fmt.Sprintf("DROP OWNED BY %[1]s; DROP ROLE %[1]s", role)) })
		s := &Scheduler{DB: open(t, sqltest.Postgres, url+"&role="+role), Logger: sqltest.Quiet}
		require.NoError(t, s.CreateTable(t.Context()), "what is there takes no right to create it")
		refused(t, s.Run(t.Context()), "permission denied")
	})
}

// A last time that something keeps as it was is told of, and nothing is published: it would be again each minute. So is one that the clock has not reached.
func TestATimeThatDoesNotMove(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.Postgres, sqltest.Home(t, sqltest.Postgres))
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	now := noon
	s := &Scheduler{DB: db, Entries: []Entry{{Name: "hourly", When: Every(time.Hour), To: jobs, Message: stamped}}}
	require.NoError(t, s.CreateTable(t.Context()))
	r := prepare(t, s, &now)
	takeTurn(t, r)
	now = now.Add(time.Hour)
	for _, returned := range []string{"NULL", "OLD"} {
		sqltest.Exec(t, db.Database(), "CREATE OR REPLACE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN "+returned+"; END'")
		sqltest.Exec(t, db.Database(), "CREATE OR REPLACE TRIGGER keep BEFORE UPDATE ON schedules FOR EACH ROW EXECUTE FUNCTION keep()")
		takeTurn(t, r)
		require.ErrorContains(t, r.entries[0].lastErr, "last_at is unchanged", returned)
		assert.Empty(t, published(t, db.Database()))
	}
	sqltest.Exec(t, db.Database(), "DROP TRIGGER keep ON schedules")
	takeTurn(t, r)
	require.NoError(t, r.entries[0].lastErr)
	assert.Len(t, published(t, db.Database()), 1)
	now = now.Add(-time.Hour)
	takeTurn(t, r)
	assert.ErrorContains(t, r.entries[0].lastErr, "is in the future")
}
