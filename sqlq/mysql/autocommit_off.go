package mysql

import (
	"context"
	"database/sql"
	"errors"

	"github.com/settlemq/settle/sqlq/engine"
)

// queryInTx runs a query in a transaction that ends when the rows are closed. Without autocommit, a
// plain query would leave its transaction open on the pooled connection.
func (p *pool) queryInTx(ctx context.Context, text string, args []any) (engine.Rows, error) {
	tx, err := p.db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	found, err := query(ctx, tx, p.multi, text, args)
	if err != nil {
		_ = tx.Rollback() // it fails only on a closed connection
		return nil, err
	}
	return &txRows{rows: found.(*rows), tx: tx}, nil
}

// txRows is the result of queryInTx.
type txRows struct {
	*rows
	tx *sql.Tx // nil after Close
}

func (r *txRows) Close() error {
	err := r.rows.Close()
	if r.tx != nil {
		err = errors.Join(err, r.tx.Commit())
		r.tx = nil
	}
	return err
}
