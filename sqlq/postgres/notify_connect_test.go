package postgres

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestNotify_ListensWithEveryKindOfPool(t *testing.T) {
	h := newHome(t, services.Postgres)
	publisher := h.open(t, Options{Notify: true})
	table := sqlq.Standard("jobs", "main")
	table.Schema = h.schema
	q := newQueue(t, publisher, table)
	address, _, _ := strings.Cut(h.url, "?") // New2 rejects search_path
	std := stdlib.OpenDB2(address, stdlib.Options2{})
	defer std.Close()
	var hooks pgxpool.Options
	hooks.Connection.OnNotification = func(*pgconn.PgConn, *pgconn.Notification) {}
	dsn := address + "?pool_max_conns=6"
	eachPoolConstructor(t, dsn, hooks, Options{Notify: true, Poll: time.Hour}, func(t *testing.T, db *DB) {
		assert.Equal(t, q.Server(), db.Queue(table).Server())
		got := receiveBodies(t, db.Queue(table))
		require.Eventually(t, db.notifier.listening.Load, deadline, time.Millisecond)
		sqltest.Publish(t, q, "a")
		requireReceived(t, got, "a")

		tx, err := std.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = q.InSQL(tx).Enqueue(t.Context(), settle.Message{Body: []byte("b")})
		require.NoError(t, errors.Join(err, tx.Commit()))
		sqltest.Exec(t, &publisher.db, "SELECT pg_notify($1, 'main')", q.Channel())
		requireReceived(t, got, "b")
		sqltest.Exec(t, &publisher.db, "DELETE FROM jobs")
	})
}

func TestNotify_WarnsOnceIfAHookRejectsIt(t *testing.T) {
	var log strings.Builder
	var failure error
	hooks := pgxpool.Options{PrepareConn: func(context.Context, *pgx.Conn) (bool, error) { return true, failure }}
	o := Options{Notify: true, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	eachPoolConstructor(t, services.URL(t, services.Postgres), hooks, o, func(t *testing.T, db *DB) {
		log.Reset()
		warningsAfter := func(err error) int {
			failure = err
			db.notifier.pending[notification{channel: "settle:jobs"}] = struct{}{}
			db.notifier.send(t.Context(), deadline)
			return strings.Count(log.String(), "notifications failed")
		}
		assert.Equal(t, 0, warningsAfter(pgconn.ErrConnClosed))
		assert.Equal(t, 1, warningsAfter(errors.New("no tenant")))
		assert.Equal(t, 1, warningsAfter(errors.New("no tenant")))
	})
}
