package integration_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// MySQL fails a SHOW INDEX while another session runs DDL on the table, even a CREATE TABLE IF NOT EXISTS.
func TestCreateTable_SurvivesConcurrentDDLInEachCatalogRead(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.MySQL)
	var untilFailure atomic.Int64
	db.DB = alteredDB{db.DB, &untilFailure}
	for name, create := range map[string]func() error{
		"queue": func() error { return engine.NewQueue(db, sqlq.Jobs("jobs", "a")).CreateTable(t.Context()) },
		"outbox": func() error {
			return outbox.New(outboxDB{db: db}, outbox.Standard("outbox"), outbox.Options{}).CreateTable(t.Context())
		},
	} {
		untilFailure.Store(0)
		require.NoError(t, create(), name)
		for read := int64(1); ; read++ {
			untilFailure.Store(read)
			require.NoError(t, create(), "%s, read %d", name, read)
			if untilFailure.Load() > 0 {
				require.Greater(t, read, int64(2), name)
				break
			}
		}
	}
}

// alteredDB fails the SHOW INDEX that brings untilFailure to zero.
type alteredDB struct {
	engine.DB
	untilFailure *atomic.Int64
}

func (d alteredDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	if strings.HasPrefix(sql, "SHOW INDEX") && d.untilFailure.Add(-1) == 0 {
		return nil, &mysqldriver.MySQLError{Number: 1684, Message: "Table was skipped since its definition is being modified by concurrent DDL statement"}
	}
	return d.DB.Query(ctx, sql, args...)
}
