package integration_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// inspectedPool is [inspecting] for calls without a transaction.
type inspectedPool struct {
	inspecting
	pool engine.DB
}

func (p inspectedPool) Conn(ctx context.Context) (engine.Conn, error) { return p.pool.Conn(ctx) }

func TestFallback_LogsAFailedLookupOfKeys(t *testing.T) {
	sqltest.AllowFallbacks(t)
	eachBulkKind(t, func(t *testing.T, b bulkDatabase) {
		bug := invalidStatement(t, b.Database)
		b.DB = inspectedPool{inspecting{b.DB, func(sql string) error {
			if strings.Contains(sql, "settle_n") {
				return bug
			}
			return nil
		}}, b.DB}
		q := sqltest.Create(t, b.Database, sqlq.Jobs("jobs", "main"))
		box := newOutbox(t, b)
		logger, log := newTextLog()
		ctx := logs.With(t.Context(), logger)
		require.NoError(t, q.Publish(ctx, keyedMessages(timedScope, "k", "", 9)...))
		assert.Regexp(t, fallbackWarning+"insert table=jobs parts=9 .*no_such_column", log.String())
		if b.Dialect.Name() != sqltest.Postgres { // its sets need no lookup
			require.NoError(t, box.Publisher().Publish(ctx, keyedMessages(settle.Unique{}, "k", "", 9)...))
			assert.Regexp(t, fallbackWarning+`"outbox record" table=outbox parts=9 .*no_such_column`, log.String())
		}
	}, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB)
}

// refusesOnce is a pool whose next transaction on a connection fails with the error in next.
type refusesOnce struct {
	engine.DB
	next *atomic.Pointer[error]
}

func (d refusesOnce) Conn(ctx context.Context) (engine.Conn, error) {
	if err := d.next.Swap(nil); err != nil {
		return nil, *err
	}
	return d.DB.Conn(ctx)
}

func TestFallback_LogsAFailedDeletionOfManyJobs(t *testing.T) {
	sqltest.AllowFallbacks(t)
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		var next atomic.Pointer[error]
		db.Durable = refusesOnce{db.Durable, &next}
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		require.NoError(t, q.Publish(t.Context(), slices.Repeat([]settle.Message{{Type: "doomed"}}, 4)...))
		rejectBodies(t, db)
		_, rejection := db.DB.Exec(t.Context(), "INSERT INTO jobs (queue, payload) VALUES ('main', 'bad')")
		require.ErrorContains(t, rejection, "no_bad")
		next.Store(&rejection)
		logger, log := newTextLog()
		_, err := q.DeleteJobs(logs.With(t.Context(), logger), sqlq.JobFilter{Type: "doomed"})
		require.NoError(t, err)
		assert.Zero(t, sqltest.One[int](t, db, "SELECT COUNT(*) FROM jobs"))
		assert.Regexp(t, fallbackWarning+"erase table=jobs parts=4 .*no_bad", log.String())
	})
}
