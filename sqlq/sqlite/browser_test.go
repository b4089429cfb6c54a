package sqlite

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestBrowser_ListsAndChangesJobs(t *testing.T) {
	t.Parallel()
	sqltest.Browser(t, openFile(t, Options{}).Database(), "TEXT", sqlq.AdvisoryLock{})
}

func TestDeleteJobs_ErasesMatchingJobs(t *testing.T) {
	t.Parallel()
	sqltest.Erase(t, openFile(t, Options{}).Database(), sqlq.AdvisoryLock{})
}
