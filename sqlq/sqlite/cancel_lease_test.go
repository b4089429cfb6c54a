package sqlite

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestCancel_ReachesAnotherProcessBeforeRenewal(t *testing.T) {
	t.Parallel()
	sqltest.CancelBeforeRenewal(t, openFile(t, Options{}).Queue(sqltest.LongLease()).Queue)
	keeping := sqltest.LongLease()
	keeping.ProcessedAt = "processed_at"
	sqltest.CancelBeforeRenewal(t, openFile(t, Options{}).Queue(keeping).Queue)
}
