package control

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestStart_QueuesRejectUnsafePools(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			dsn := sqltest.NewDatabase(t, kind)
			queuesReject(t, wrapMySQL(t, dsn), wrapMySQL(t, dsn+"?sql_mode=%27%27"), "sql_mode")
		})
	}
	t.Run(sqltest.Postgres, func(t *testing.T) {
		dsn := sqltest.NewDatabase(t, sqltest.Postgres)
		queuesReject(t, wrapPostgres(t, dsn), wrapPostgres(t, dsn+"&client_encoding=LATIN1"), "client_encoding")
	})
	t.Run(sqltest.SQLite, func(t *testing.T) {
		db := wrapSQLite(t, sqltest.NewDatabase(t, sqltest.SQLite)+"?_pragma=journal_mode(OFF)")
		queuesReject(t, db, db, "journal_mode")
	})
}

// queuesReject creates the tables on good, and starts a consumer and an outbox relay on bad.
func queuesReject(t *testing.T, good, bad DB, setting string) {
	memory := new(settlemem.Broker).Queue("jobs")
	o := settle.Options{Workers: 1, Timeout: time.Minute}
	queue := func(db DB) *engine.Queue { return engine.NewQueue(db.Database(), sqlq.Standard("jobs", "main")) }
	box := func(db DB) *outbox.Box {
		return outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: silent})
	}
	for _, table := range []interface{ CreateTable(context.Context) error }{queue(good), box(good)} {
		require.NoError(t, table.CreateTable(t.Context()))
	}
	for name, register := range map[string]func(*settle.Runtime){
		"queue": func(rt *settle.Runtime) { rt.Handle(queue(bad), ack, o) },
		"outbox": func(rt *settle.Runtime) {
			rt.Add(&outbox.Relay{Box: box(bad), Publisher: memory, Done: outbox.OnConfirm})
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
