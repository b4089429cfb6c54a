package sqlite

import (
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A message that is retried for ever on a table that cannot put it off does not keep its transaction, which every writer would wait for.
func TestRetriesArePacedWithoutATimeColumn(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, sqltest.Untimed(sqlq.Lease{}))
	sqltest.CheckRetryPacing(t, q, sharedTx(q).WithoutTx, settle.Options{Timeout: 10 * time.Second})
}
