package mysql

import (
	"context"
	"database/sql"
	"maps"
	"slices"
	"testing"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file tests consumers in child processes that get killed.

// roles are the programs that a child process can run.
var roles = sqltest.KillRoles(slices.Collect(maps.Values(forms())), func(dsn string, table sqlq.Table) (*engine.Queue, sqltest.Handle, error) {
	db, err := Open(dsn, Options{MaxConns: 30})
	if err != nil {
		return nil, nil, err
	}
	q := db.Queue(table)
	return q.Queue, recordingHandler(q), nil
})

// recordingHandler registers a handler that inserts its row's ID into the table acked in its
// transaction, so that a double ack is visible.
func recordingHandler(q *Queue) sqltest.Handle {
	return func(rt *settle.Runtime, record func(*settle.Delivery), o settle.Options) {
		HandleTx(rt, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			defer record(d)
			if _, err := tx.ExecContext(ctx, "INSERT INTO acked VALUES (?)", d.ID); err != nil {
				return settle.Retry(err)
			}
			return settle.Ack()
		}, o)
	}
}

func TestKilledWorkersLoseNothingAndSettleNothingTwice(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		sqltest.KilledWorkers(t, &db.db, q.Queue, recordingHandler(q), sqltest.Spawner(t, "victim", h.dsn, q.Queue))
	})
}

func TestARowThatKillsItsProcess(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		sqltest.Poison(t, &db.db, q.Queue, sqltest.Spawner(t, "suicide", h.dsn, q.Queue))
	})
}

func TestTwoProcessesShareATable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		sqltest.SharedTable(t, &db.db, q.Queue, sqltest.Spawner(t, "worker", h.dsn, q.Queue))
	})
}
