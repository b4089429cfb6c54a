package postgres

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestBrowser_ListsAndChangesJobs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.Browser(t, fresh(t, Options{MaxConns: 30}).Database(), "text", sqlq.RowLock{})
}

func TestDeleteJobs_ErasesMatchingJobs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.Erase(t, fresh(t, Options{MaxConns: 30}).Database(), sqlq.RowLock{}, sqlq.AdvisoryLock{})
}
