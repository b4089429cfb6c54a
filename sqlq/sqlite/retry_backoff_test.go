package sqlite

import (
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// On a table without RetryAfter, a message that is retried indefinitely must not keep its
// transaction open, because that would block every writer.
func TestRetriesArePacedWithoutATimeColumn(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, sqltest.TableWithoutDelay(sqlq.Lease{}))
	sqltest.CheckRetryPacing(t, q, sharedTx(q).WithoutTx, settle.Options{Timeout: 10 * time.Second})
}
