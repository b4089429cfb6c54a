package postgres

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file kills child processes that consume a table.

// roles are the programs that a child process can run.
var roles = sqltest.KillRoles(forms(), func(dsn string, table sqlq.Table) (*engine.Queue, sqltest.Handle, error) {
	db, err := Open(dsn, Options{MaxConns: 30})
	if err != nil {
		return nil, nil, err
	}
	q := db.Queue(table)
	return q.Queue, handleKilled(q), nil
})

// acknowledge logs the row's id in its transaction and acks, so that a double ack is visible.
func acknowledge(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
	if _, err := tx.Exec(ctx, "INSERT INTO acked VALUES ($1::text::bigint)", d.ID); err != nil {
		return settle.Retry(err)
	}
	return settle.Ack()
}

func handleKilled(q *Queue) sqltest.Handle {
	return func(rt *settle.Runtime, report func(*settle.Delivery), o settle.Options) {
		HandleTx(rt, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			defer report(d)
			return acknowledge(ctx, tx, d)
		}, o)
	}
}

func TestKilledWorkersLoseNothingAndSettleNothingTwice(t *testing.T) {
	services.Extended(t)
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.KilledWorkers(t, &db.db, q.Queue, handleKilled(q), sqltest.Spawner(t, "victim", db.Pool().Config().ConnString(), q.Queue))
	})
}

func TestARowThatKillsItsProcess(t *testing.T) {
	services.Extended(t)
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Poison(t, &db.db, q.Queue, sqltest.Spawner(t, "suicide", db.Pool().Config().ConnString(), q.Queue))
	})
}

func TestTwoProcessesShareATable(t *testing.T) {
	services.Extended(t)
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.SharedTable(t, &db.db, q.Queue, sqltest.Spawner(t, "worker", db.Pool().Config().ConnString(), q.Queue))
	})
}
