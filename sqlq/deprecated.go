package sqlq

import (
	"database/sql"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Execer runs SQL on a pool, on one connection or in a transaction.
//
// Deprecated: Use [github.com/settlemq/settle/sqlq/engine.Execer], which is the same type.
type Execer = driver.Execer

// SQLTx adapts a database/sql transaction for PublishIn and the outbox.
//
// Deprecated: Use postgres.SQLTx, mysql.Tx or sqlite.Tx.
func SQLTx(tx *sql.Tx) Execer { return driver.SQLTx(tx) }

// ErrInWork reports that a message is in flight.
//
// Deprecated: Use [ErrInFlight], which is the same value.
var ErrInWork = ErrInFlight
