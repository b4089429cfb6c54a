package mysql

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestBrowser_ListsAndChangesJobs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Browser(t, newTestDB(t, s).open(t, Options{MaxConns: 30}).Database(), "VARCHAR(64)", sqlq.RowLock{})
	})
}

func TestDeleteJobs_ErasesMatchingJobs(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.Erase(t, newTestDB(t, s).open(t, Options{MaxConns: 30}).Database(), sqlq.RowLock{}, sqlq.AdvisoryLock{})
	})
}
