package postgres

import (
	"testing"

	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestBrowser_ListsAndChangesJobs(t *testing.T) {
	t.Parallel()
	sqltest.Browser(t, fresh(t, Options{MaxConns: 30}).Database(), "text", sqlq.RowLock{})
}
