package sqlite

import (
	"context"
	"database/sql"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// callerTx runs statements in a transaction of the application or of a handler. Its errors name the
// connection settings that the transaction lacks.
type callerTx struct{ tx *sql.Tx }

func (t callerTx) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	n, err := driver.SQLTx(t.tx).Exec(ctx, query, args...)
	return n, explainInTx(err)
}

func (t callerTx) Query(ctx context.Context, query string, args ...any) (driver.Rows, error) {
	rows, err := t.tx.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, explainInTx(err)
	}
	return nilBlobRows{rows}, nil
}

func (t callerTx) Batch(ctx context.Context, steps []driver.Step) error {
	return driver.Sequence(ctx, t, steps)
}

// explainInTx adds the fix to an error that the connection's settings caused. A transaction that meets
// another writer did not take the write lock when it began. Once it has read, SQLite does not let it wait.
func explainInTx(err error) error {
	const lockHint = "the transaction began without the write lock; add _txlock=immediate and a busy timeout to the DSN of its pool"
	if code(err) == codeBusy || err != nil && code(err) == 0 && outage.Mentions(err, "database is locked") {
		return &hintedError{hint: lockHint, err: err}
	}
	return dialect{}.explainTempFile(err)
}
