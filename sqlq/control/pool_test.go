package control

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestStart_EveryPackageChecksThePool(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			dsn := sqltest.Home(t, kind)
			wrap := func(dsn string) *mysql.DB {
				pool, err := sql.Open("mysql", dsn)
				require.NoError(t, err)
				db, err := mysql.Wrap(pool, mysql.Options{})
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, errors.Join(db.Close(), pool.Close())) })
				return db
			}
			everyPackageRejects(t, wrap(dsn), wrap(dsn+"?sql_mode=%27%27"), "sql_mode")
		})
	}
	t.Run(sqltest.Postgres, func(t *testing.T) {
		dsn := sqltest.Home(t, sqltest.Postgres)
		wrap := func(dsn string) *postgres.DB {
			pool, err := pgxpool.New(context.Background(), dsn+"&pool_max_conns=16")
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			db, err := postgres.Wrap(pool, postgres.Options{})
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			return db
		}
		everyPackageRejects(t, wrap(dsn), wrap(dsn+"&client_encoding=LATIN1"), "client_encoding")
	})
	t.Run(sqltest.SQLite, func(t *testing.T) {
		path := sqltest.Home(t, sqltest.SQLite)
		pool, err := sql.Open("sqlite", path+"?_pragma=journal_mode(OFF)")
		require.NoError(t, err)
		db, err := sqlite.Wrap(pool, sqlite.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, errors.Join(db.Close(), pool.Close())) })
		everyPackageRejects(t, db, db, "journal_mode")
	})
}

// everyPackageRejects creates the tables on good, and starts each package on bad.
func everyPackageRejects[Tx any](t *testing.T, good, bad inbox.DB[Tx], setting string) {
	memory := new(settlemem.Broker).Queue("jobs")
	ack := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }
	o := settle.Options{Workers: 1, Timeout: time.Minute}
	queue := func(db DB) *engine.Queue { return engine.NewQueue(db.Database(), sqlq.Standard("jobs", "main")) }
	box := func(db DB) *outbox.Box {
		return outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: silent})
	}
	marks := func(db inbox.DB[Tx]) *inbox.Box[Tx] {
		return inbox.New(db, inbox.Options{Consumer: "billing", Logger: silent})
	}
	scheduler := func(db DB) *schedule.Scheduler {
		return &schedule.Scheduler{DB: db, Logger: silent, Entries: []schedule.Entry{{
			Name: "hourly", When: schedule.Every(time.Hour), To: queue(db), Message: func(time.Time) settle.Message { return settle.Message{} },
		}}}
	}
	for _, table := range []interface{ CreateTable(context.Context) error }{queue(good), box(good), marks(good), scheduler(good), New(good, Options{})} {
		require.NoError(t, table.CreateTable(t.Context()))
	}
	for name, register := range map[string]func(*settle.Runtime){
		"queue": func(rt *settle.Runtime) { rt.Handle(queue(bad), ack, o) },
		"outbox": func(rt *settle.Runtime) {
			rt.Add(&outbox.Relay{Box: box(bad), Publisher: memory, Done: outbox.OnConfirm})
		},
		"schedule": func(rt *settle.Runtime) { rt.Add(scheduler(bad)) },
		"inbox": func(rt *settle.Runtime) {
			marks(bad).Handle(rt, memory, func(context.Context, Tx, *settle.Delivery) settle.Outcome { return settle.Ack() }, o)
		},
		"control": func(rt *settle.Runtime) {
			rt.Control = New(bad, Options{Logger: silent})
			rt.Handle(memory, ack, o)
		},
	} {
		rt := &settle.Runtime{Logger: silent}
		register(rt)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- rt.Run(ctx) }()
		assert.Eventually(t, func() bool { return len(done) > 0 || rt.Ready() == nil }, sqltest.Deadline, 5*time.Millisecond)
		cancel()
		var config *settle.ConfigError
		if assert.ErrorAs(t, <-done, &config, name) {
			assert.Equal(t, setting, config.Setting, name)
		}
	}
}
